#include "csi/trash.h"

#include <cerrno>
#include <cstdio>

namespace etcfs::csi {
namespace {

// Deeper trees move to the top of the trash, which bounds the stack and the open descriptors.
constexpr int kMaxDepth = 32;
// Bounds the memory for a directory of any size.
constexpr std::size_t kNamesPerPass = 100'000;

}  // namespace

Status Trash::take(const Fd& parent, const std::string& name, const std::string& label) const {
  const std::string entry = label + '~' + random_name();
  if (::renameat2(parent.get(), name.c_str(), directory_.get(), entry.c_str(), RENAME_NOREPLACE) !=
          0 &&
      errno != ENOENT)
    return system_failure("delete", name);
  return {};
}

Status Trash::purge() const {
  for (;;) {
    bool postponed = false;
    Status status = remove_children(directory_, 0, postponed);
    if (!postponed) return status;
  }
}

Status Trash::remove_children(const Fd& directory, int depth, bool& postponed) const {
  for (;;) {
    CSI_TRY(const auto names, list_names(directory, kNamesPerPass));
    Status status;
    for (const std::string& name : names)
      if (Status removed = remove_tree(directory, name, depth, postponed); !removed)
        status = removed;
    if (!status || names.size() < kNamesPerPass) return status;
  }
}

Status Trash::remove_tree(const Fd& parent, const std::string& name, int depth,
                          bool& postponed) const {
  if (::unlinkat(parent.get(), name.c_str(), 0) == 0 || errno == ENOENT) return {};
  if (errno != EISDIR) return system_failure("remove", name);
  if (depth == kMaxDepth) {
    CSI_CHECK(take(parent, name, ""));
    postponed = true;
    return {};
  }
  {
    CSI_TRY(const Fd directory, open_beneath(parent, name));
    CSI_CHECK(remove_children(directory, depth + 1, postponed));
  }
  if (::unlinkat(parent.get(), name.c_str(), AT_REMOVEDIR) != 0 && errno != ENOENT)
    return system_failure("remove", name);
  return {};
}

}  // namespace etcfs::csi
