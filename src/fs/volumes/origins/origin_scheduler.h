// OriginScheduler: decides when a removed snapshot with clones gets another pass of OriginReleaser
// (docs/architecture/adoption.md).
#pragma once

#include "fs/request/volume_access.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/store/unmap_hints.h"

namespace etcfs::fs {

class OriginScheduler {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const block::Space& space;
    Lifecycle& lifecycle;
    UnmapHints& hints;
    const VolumeAccess& access;
    const volume::Catalog& catalog;
    const GuardedWriter& writer;
    const JobBoard& board;
    const SnapshotRemover& snapshots;
    std::function<bool()> read_only;
  };
  explicit OriginScheduler(Deps deps) : d_(std::move(deps)) {}

  // In seconds, as is `failed_after`: the pause before a pass that has achieved nothing, or 0.
  static std::uint32_t pause_after(std::uint64_t requests, std::uint32_t failed_after);
  void want(SnapshotId origin) { wanted_.try_emplace(origin); }  // once its pause has ended

  // These functions block.
  void run();  // the background fiber
  // After the deletion of a volume's files, whose blocks the clones of its snapshots may adopt.
  Result<void> request_for_source(VolumeId lineage) const;
  bool make_room(VolumeId writer);  // see FileHost

 private:
  using Origins = std::map<SnapshotId, meta::Snapshot>;

  bool enabled() const;
  Result<Origins> read_origins() const;
  Result<void> request(SnapshotId origin) const;
  Result<void> follow_returns();
  Result<void> review_origins();
  Result<void> request_due();
  Result<bool> release_now(VolumeId writer, Time deadline);
  Result<void> await_jobs(SnapshotId origin, VolumeId writer, Time deadline) const;

  const Deps d_;
  std::map<SnapshotId, Time> wanted_;  // and when to look at each
  bool reviewed_ = false;

  rt::Mutex making_room_;
  std::uint64_t successes_ = 0;
  // After a failure, make_room() rests until this time, or until a file returns blocks.
  Time rest_until_{};
  std::uint64_t returns_at_failure_ = 0;
};

}  // namespace etcfs::fs
