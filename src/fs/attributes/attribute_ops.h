// AttributeOps: getattr, setattr, inode flags and readlink. Filesystem documents the operations.
#pragma once

#include <cstdint>
#include <string>

#include "fs/bodies/attribute_body.h"
#include "fs/bodies/data_body.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/file_opener.h"
#include "fs/request/mount_point.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class AttributeOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    AttributeBody& body;
    DataBody& data;
    const LeaseMonitor& lease;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    MountPoint& mount_point;
    FileOpener& opener;
    Router& router;
  };
  explicit AttributeOps(const Deps& deps) : d_(deps) {}

  Result<AttrReply> getattr(Ino ino);
  Result<AttrReply> setattr(const Caller& caller, Ino ino, const SetAttr& set);
  Result<std::uint32_t> flags(Ino ino);
  Result<void> set_flags(const Caller& caller, Ino ino, std::uint32_t flags);
  Result<std::string> readlink(Ino ino);

 private:
  Result<AttrReply> getattr_here(Ino ino);
  Result<AttrReply> setattr_here(const Caller& caller, Ino ino, const SetAttr& set);
  void announce_growth(Ino ino, AttrReply& reply);
  Result<AttrReply> undo_failed_write(const Caller& caller, Ino ino, const SetAttr& sent);

  const Deps d_;
};

}  // namespace etcfs::fs
