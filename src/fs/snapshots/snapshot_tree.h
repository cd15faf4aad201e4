// SnapshotTree: the `.snapshots` directories, `.etcfs-backups`, and everything below them. It takes
// no family locks.
#pragma once

#include "fs/damage/damage.h"
#include "fs/open/open_file_table.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/snapshots/successors.h"
#include "fs/tree.h"

namespace etcfs::fs {

class SnapshotTree final : public Tree {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const block::ExtentReader& reader;
    Damage& damage;
    Lifecycle& lifecycle;
    OpenFileTable& opens;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    SnapshotViews& views;
    Successors& successors;
    Tree& live;
  };
  explicit SnapshotTree(const Deps& deps) : d_(deps) {}

  // The `.snapshots` of a directory. Empty unless that is the root of a live volume.
  Result<std::optional<Entry>> enter(Ino directory);
  // The root's `.etcfs-backups`, for a lookup that found no such file. It exists only while the
  // whole filesystem has a snapshot. The kernel must cache neither answer.
  Result<Entry> enter_backups();

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name) override;
  Result<Entry> lookup_handle(Ino ino) override;
  Result<Entry> lookup_parent(Ino directory) override;
  void add_reference(Ino ino, Ino) override { d_.successors.add_reference(ino); }

  Result<AttrReply> getattr(Ino ino) override;
  Result<std::uint32_t> flags(Ino ino) override;
  Result<std::string> readlink(Ino ino) override;
  Result<std::string> getxattr(Ino ino, std::string_view name) override;
  Result<std::string> listxattr(const Caller& caller, Ino ino) override;
  Result<StatFs> statfs(Ino) override { return d_.live.statfs(kRootIno); }

  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags) override;
  Result<ReadReply> read(Ino ino, Handle, std::uint64_t offset, std::size_t size, bool) override;
  Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what) override;
  Result<void> fsync(Ino, Handle, bool) override { return {}; }

  Result<OpenReply> opendir(Ino ino) override;
  Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) override;
  Result<void> fsyncdir(Handle) override { return {}; }
  Result<void> releasedir(Handle) override { return {}; }

 private:
  // Runs `body` on the view and the number of the inode or its successor, and confirms its result.
  template <class Body>
  auto with_view(Ino ino, const Body& body) -> decltype(body(std::declval<SnapshotView&>(), ino));
  Result<std::shared_ptr<const meta::Inode>> record(Ino ino);
  Result<Entry> entry_of(SnapshotView& view, Ino ino);
  Result<VolumeId> lineage_of(Ino index);
  Result<std::string> path_of(Ino ino);
  Result<Ino> parent_of(Ino directory);
  Result<void> list_snapshots(Ino index, std::uint64_t offset, const DirFiller& fill);

  // Saves a read from etcd in each path walk through `.snapshots`.
  struct CachedIndex {
    Ino ino;
    std::shared_ptr<const meta::Inode> record;
    Time expiry{};
    VolumeId lineage;
  };

  const Deps d_;
  CachedIndex last_index_;
};

}  // namespace etcfs::fs
