#include "fuse/holders/late_calls.h"

#include <algorithm>
#include <array>
#include <string_view>

namespace etcfs::fuse {
namespace {

// The thread's call may have been a stat(2), and its next one has nothing to do with that.
constexpr Nanos kRestOfCall = 2s;

bool resolves_path(const fuse_in_header& request) {
  constexpr std::array<std::uint32_t, 5> kOpcodes{FUSE_LOOKUP, FUSE_GETATTR, kOpStatx,
                                                  FUSE_GETXATTR, FUSE_READLINK};
  return std::ranges::count(kOpcodes, request.opcode) > 0;
}

const char* name_after(const fuse_in_header& request, std::size_t argument_bytes) {
  return &argument<char>(request) + argument_bytes;
}

Result<bool> is_rename_overtaken(fs::Filesystem& fs, const fuse_in_header& request) {
  const std::string_view name = name_after(
      request, request.opcode == FUSE_RENAME2 ? sizeof(fuse_rename2_in) : sizeof(fuse_rename_in));
  ETCFS_TRY(const bool source, fs.changed_during_fence(to_ino(request.nodeid), name));
  if (source) return true;
  return fs.changed_during_fence(to_ino(argument<fuse_rename_in>(request).newdir),
                                 name.data() + name.size() + 1);
}

}  // namespace

void LateCalls::note_served(const fuse_in_header& request) {
  const Time now = rt::now();
  std::erase_if(until_, [now](const auto& item) { return now >= item.second; });
  if (resolves_path(request) && request.pid != 0)
    until_.try_emplace(request.pid, now + kRestOfCall);
  else
    until_.erase(request.pid);
}

Result<bool> LateCalls::is_overtaken(fs::Filesystem& fs, const fuse_in_header& request) {
  const Ino ino = to_ino(request.nodeid);
  switch (request.opcode) {
    case FUSE_OPEN:
      if (!(argument<fuse_open_in>(request).flags & O_TRUNC)) return false;
      return fs.changed_during_fence(ino);
    case FUSE_SETXATTR:
      if (ino == kRootIno) return false;  // etcfsctl sends its commands that way
      return fs.changed_during_fence(ino);
    case FUSE_SETATTR:
    case FUSE_REMOVEXATTR:
      return fs.changed_during_fence(ino);
    case FUSE_CREATE:
      if ((argument<fuse_create_in>(request).flags & (O_TRUNC | O_EXCL)) != O_TRUNC) return false;
      return fs.changed_during_fence(ino, name_after(request, sizeof(fuse_create_in)));
    case FUSE_UNLINK:
    case FUSE_RMDIR:
      return fs.changed_during_fence(ino, name_after(request, 0));
    case FUSE_RENAME:
    case FUSE_RENAME2:
      return is_rename_overtaken(fs, request);
    default:
      return false;
  }
}

}  // namespace etcfs::fuse
