// XattrOps: extended attributes and ACLs, which are stored in the inode's record.
#pragma once

#include <string>
#include <string_view>

#include "fs/bodies/attribute_body.h"
#include "fs/kernel/coherence.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class XattrOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    AttributeBody& body;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    MountPoint& mount_point;
    Router& router;
  };
  explicit XattrOps(const Deps& deps) : d_(deps) {}

  Result<std::string> getxattr(Ino ino, std::string_view name);
  Result<std::string> listxattr(const Caller& caller, Ino ino);
  Result<void> change(const Caller& caller, Ino ino, const XattrChange& change);

 private:
  Result<std::string> getxattr_here(Ino ino, std::string_view name);
  Result<void> change_here(const Caller& caller, Ino ino, const XattrChange& change);

  const Deps d_;
};

}  // namespace etcfs::fs
