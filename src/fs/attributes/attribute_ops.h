// AttributeOps: getattr, setattr, inode flags and readlink. Filesystem documents the operations.
#pragma once

#include <cstdint>
#include <string>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifetime/file_opener.h"
#include "fs/open/open_file_table.h"
#include "fs/request/inode_writer.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/store/store_limits.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class AttributeOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::CommitStream& stream;
    FileIo& io;
    const LeaseMonitor& lease;
    StoreLimits& limits;
    MetadataCache& cache;
    OpenFileTable& opens;
    OperationRunner& runner;
    MountPoint& mount_point;
    InodeWriter& writer;
    FileOpener& opener;
    bool sync_mount;
  };
  explicit AttributeOps(const Deps& deps) : d_(deps) {}

  Result<AttrReply> getattr(Ino ino);
  Result<AttrReply> known_attributes(Ino ino) const;
  Result<AttrReply> setattr(const Caller& caller, Ino ino, const SetAttr& set);
  Result<std::uint32_t> flags(Ino ino);
  Result<void> set_flags(const Caller& caller, Ino ino, std::uint32_t flags);
  Result<std::string> readlink(Ino ino);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
