#include "os/kernel_stack.h"

#include <algorithm>
#include <fstream>
#include <sstream>

namespace etcfs::os {
namespace {

// These check a directory on which a call acts, and none of them searches a path.
constexpr std::string_view kTargetCheckers[] = {
    "do_faccessat", "may_open",     "may_o_create",     "lookup_open",    "may_create",
    "may_delete",   "may_setattr",  "notify_change",    "vfs_create",     "vfs_mkdir",
    "vfs_mknod",    "vfs_symlink",  "vfs_link",         "vfs_unlink",     "vfs_rmdir",
    "vfs_tmpfile",  "vfs_truncate", "xattr_permission", "__vfs_setxattr", "__vfs_removexattr",
    "vfs_rename",   "unix_find"};

}  // namespace

KernelStack KernelStack::of(std::int32_t tid) {
  std::string text;
  std::getline(std::ifstream("/proc/" + std::to_string(tid) + "/stack"), text, '\0');
  return KernelStack(text);
}

// A line is "[<0>] name+0x1c/0x80". The compiler may have appended ".isra.0" or the like to a name.
KernelStack::KernelStack(const std::string& text) {
  std::istringstream lines(text);
  for (std::string line; std::getline(lines, line);) {
    const std::size_t name = line.find(' ') + 1;
    functions_.push_back(line.substr(name, line.find_first_of(".+", name) - name));
  }
}

bool KernelStack::has(std::string_view part_of_name) const {
  return std::ranges::any_of(functions_, [part_of_name](const std::string& name) {
    return name.find(part_of_name) != std::string::npos;
  });
}

bool KernelStack::walks_to_parent() const { return has("link_path_walk") || has("_parentat"); }

bool KernelStack::looks_up_last_name() const {
  return has("fuse_lookup") && !walks_to_parent() && !has("ovl_");
}

bool KernelStack::checks_target(bool directory) const {
  auto frame = std::ranges::find(functions_, "fuse_permission");
  if (frame == functions_.end() || has("ovl_")) return false;
  if (!directory) return true;  // no path leads through it
  frame = std::find_if(frame + 1, functions_.end(),
                       [](const std::string& name) { return !name.ends_with("inode_permission"); });
  const auto is_checker = [&](std::string_view name) { return frame->starts_with(name); };
  return frame != functions_.end() && std::ranges::any_of(kTargetCheckers, is_checker);
}

}  // namespace etcfs::os
