// XattrOps: extended attributes and ACLs, which are stored in the inode's record.
#pragma once

#include <functional>
#include <string>
#include <string_view>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/coherence.h"
#include "fs/request/inode_writer.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/store/store_limits.h"

namespace etcfs::fs {

class XattrOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    StoreLimits& limits;
    MetadataCache& cache;
    OperationRunner& runner;
    MountPoint& mount_point;
    InodeWriter& writer;
  };
  explicit XattrOps(const Deps& deps) : d_(deps) {}

  Result<std::string> getxattr(Ino ino, std::string_view name);
  Result<std::string> listxattr(const Caller& caller, Ino ino);
  Result<void> setxattr(const Caller& caller, Ino ino, std::string_view name,
                        std::string_view value, XattrMode mode);
  Result<void> removexattr(const Caller& caller, Ino ino, std::string_view name);

 private:
  Result<void> check_room(const meta::Inode& rec, std::string_view name,
                          std::string_view value) const;
  // Runs `edit` on the record under its exclusive lock and commits the result. Blocks.
  Result<void> change_xattr(const Caller& caller, Ino ino, std::string_view name,
                            const std::function<Result<void>(meta::Inode&)>& edit);
  Result<void> set_acl(const Caller& caller, Ino ino, std::string_view name,
                       std::string_view value);

  const Deps d_;
};

}  // namespace etcfs::fs
