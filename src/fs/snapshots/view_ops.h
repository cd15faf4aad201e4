// ViewOps: the read-only operations on `.snapshots` directories and everything below them. They
// take no family locks. Filesystem documents the operations.
#pragma once

#include "fs/open/open_file_table.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/snapshots/snapshot_views.h"

namespace etcfs::fs {

using meta::in_snapshots;

class ViewOps {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    block::GuardedDevice& device;
    Lifecycle& lifecycle;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    SnapshotViews& views;
  };
  explicit ViewOps(const Deps& deps) : d_(deps) {}

  // The `.snapshots` of a live directory. Empty unless that is the root of a volume.
  Result<std::optional<Entry>> enter(Ino directory);

  Result<Entry> lookup(Ino parent, std::string_view name);
  Result<Entry> lookup_handle(Ino ino);
  Result<Ino> parent_of(Ino directory);
  Result<AttrReply> getattr(Ino ino);
  Result<std::shared_ptr<const meta::Inode>> record(Ino ino);
  Result<std::string> getxattr(Ino ino, std::string_view name);
  Result<std::string> listxattr(const Caller& caller, Ino ino);
  // HandleOps locks and closes a file. A directory's handle needs no release.
  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags);
  Result<OpenReply> opendir(Ino ino);
  Result<ReadReply> read(Ino ino, std::uint64_t offset, std::size_t size);
  Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what);
  Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill);

 private:
  // Runs `body` on the inode's view, and confirms its result.
  template <class Body>
  auto with_view(Ino ino, const Body& body) -> decltype(body(std::declval<SnapshotView&>()));
  Result<void> list_snapshots(VolumeId volume, std::uint64_t offset, const DirFiller& fill);

  // Saves a read from etcd in each path walk through `.snapshots`.
  struct CachedIndex {
    Ino ino;
    std::shared_ptr<const meta::Inode> record;
    Time expiry{};
  };

  const Deps d_;
  CachedIndex last_index_;
};

}  // namespace etcfs::fs
