// CopyTree: the root directories of read-only volumes. That of a replicated copy shows the root of
// its newest received snapshot (docs/architecture/replication.md). Any other is left to the live
// tree.
#pragma once

#include <map>

#include "fs/jobs/job_board.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/request/volume_access.h"
#include "fs/snapshots/snapshot_views.h"
#include "fs/tree.h"

namespace etcfs::fs {

class CopyTree {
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

  // Whether the remaining functions must serve this inode. Does not block.
  bool may_be_copy(Ino ino) const;
  // These correct what the live tree says about any inode. They do not block.
  void correct(Ino ino, Attr& attr, Nanos& timeout) const;
  Result<Entry> corrected(Result<Entry> entry) const;
  DirFiller corrected(const DirFiller& fill) const;  // which must outlive the result

  // The inode that has the attributes of this one.
  Result<Ino> content_of(Ino ino);
  Result<AttrReply> getattr(Ino root);
  Result<Entry> lookup(const Caller& caller, Ino root, std::string_view name);
  Result<OpenReply> opendir(Ino root);
  Result<void> readdir(Ino root, std::uint64_t offset, bool plus, const DirFiller& fill);

 private:
  struct Copy {
    std::optional<meta::Volume> record;  // empty: the volume is no copy, which never changes
    Ino content;
    Revision board, intent;  // as this node knew them before it read `content`
    std::optional<Attr> attr;
  };

  Result<Copy*> find(VolumeId id);
  Result<bool> is_current(VolumeId id, const Copy& copy) const;
  Revision intent_for(VolumeId id) const;
  Result<Ino> listed_root(VolumeId id, std::uint64_t offset) const;
  Result<bool> list_dots(Ino root, std::uint64_t offset, const DirFiller& fill);

  const Deps d_;
  std::map<VolumeId, Copy> volumes_;  // entries are never erased
};

}  // namespace etcfs::fs
