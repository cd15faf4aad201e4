// CopyTree: the live tree, except that the root of a replicated copy shows the root of its newest
// received snapshot (docs/architecture/replication.md).
#pragma once

#include <map>

#include "fs/jobs/job_board.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/request/volume_access.h"
#include "fs/snapshots/snapshot_views.h"
#include "fs/tree.h"

namespace etcfs::fs {

class CopyTree final : public Tree {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const LeaseMonitor& lease;
    const VolumeAccess& access;
    const JobBoard& board;
    SnapshotViews& views;
    Tree& live;
    Tree& snapshots;
  };
  explicit CopyTree(const Deps& deps) : d_(deps) {}

  // Corrects what the live tree says about any inode. Does not block.
  void correct(Ino ino, Attr& attr, Nanos& timeout) const;

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name) override;
  Result<Entry> lookup_handle(Ino ino) override { return corrected(d_.live.lookup_handle(ino)); }
  Result<Entry> lookup_parent(Ino ino) override { return corrected(d_.live.lookup_parent(ino)); }
  void add_reference(Ino ino, Ino parent) override { d_.live.add_reference(ino, parent); }

  Result<AttrReply> getattr(Ino ino) override;
  Result<std::uint32_t> flags(Ino ino) override;
  Result<std::string> readlink(Ino ino) override { return d_.live.readlink(ino); }
  Result<std::string> getxattr(Ino ino, std::string_view name) override;
  Result<std::string> listxattr(const Caller& caller, Ino ino) override;
  Result<StatFs> statfs(Ino ino) override { return d_.live.statfs(ino); }

  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags) override {
    return d_.live.open(caller, ino, open_flags);
  }
  Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                         bool direct) override {
    return d_.live.read(ino, handle, offset, size, direct);
  }
  Result<std::uint64_t> lseek(Ino ino, std::uint64_t offset, SeekWhat what) override {
    return d_.live.lseek(ino, offset, what);
  }
  Result<void> fsync(Ino ino, Handle handle, bool data_only) override {
    return d_.live.fsync(ino, handle, data_only);
  }

  Result<OpenReply> opendir(Ino ino) override;
  Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill) override;
  Result<void> fsyncdir(Handle handle) override { return d_.live.fsyncdir(handle); }
  Result<void> releasedir(Handle handle) override { return d_.live.releasedir(handle); }

 private:
  struct Copy {
    std::optional<meta::Volume> record;  // empty: the volume is no copy, which never changes
    Ino content;
    Revision board, intent;  // as this node knew them before it read `content`
    std::optional<Attr> attr;
  };

  bool may_be_copy(Ino ino) const;  // whether it is the root of a read-only volume that may be one
  Result<Entry> corrected(Result<Entry> entry) const;
  DirFiller corrected(const DirFiller& fill) const;  // which must outlive the result
  Result<Ino> content_of(Ino ino);  // the inode that has the attributes of this one
  Tree& tree_of(Ino content) const { return meta::in_snapshots(content) ? d_.snapshots : d_.live; }
  Result<Copy*> find(VolumeId id);
  Result<bool> is_current(VolumeId id, const Copy& copy) const;
  Revision intent_for(VolumeId id) const;
  Result<Ino> listed_root(VolumeId id, std::uint64_t offset) const;
  Result<bool> list_dots(Ino root, std::uint64_t offset, const DirFiller& fill);

  const Deps d_;
  std::map<VolumeId, Copy> volumes_;  // entries are never erased
};

}  // namespace etcfs::fs
