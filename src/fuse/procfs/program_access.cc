#include "fuse/procfs/program_access.h"

#include <fcntl.h>

namespace etcfs::fuse {
namespace {

fs::ProgramAccess as_open(fs::ProgramAccess access, std::uint32_t flags, bool creates) {
  access.changes = creates || (flags & O_TRUNC) != 0;
  access.may_wait = (flags & (O_TRUNC | O_EXCL)) == 0 &&
                    ((flags & O_ACCMODE) != O_WRONLY || (flags & O_APPEND) != 0);
  return access;
}

}  // namespace

std::optional<fs::ProgramAccess> access_of(const Request& req) {
  fs::ProgramAccess access{.thread = req.caller().pid, .target = req.ino(), .changes = true};
  switch (req.opcode()) {
    case FUSE_OPEN:
    case FUSE_OPENDIR:
      return as_open(access, req.arg<fuse_open_in>().flags, /*creates=*/false);
    case FUSE_CREATE:
      return as_open(access, req.arg<fuse_create_in>().flags, /*creates=*/true);
    case FUSE_WRITE:
      access.mapped = is_mapped_write(req.header());
      if (access.mapped) access.thread = 0;
      return access;
    case FUSE_COPY_FILE_RANGE:
      access.target = to_ino(req.arg<fuse_copy_file_range_in>().nodeid_out);
      return access;
    case FUSE_RENAME:
    case FUSE_RENAME2:
      access.destination = to_ino(req.arg<fuse_rename_in>().newdir);
      return access;
    default:
      return changes_tree(req.opcode()) ? std::optional(access) : std::nullopt;
  }
}

}  // namespace etcfs::fuse
