// OriginReleaser: carries out the release job of a removed snapshot that has clones. In one pass,
// they adopt what they alone use, and the snapshot keeps only what is still borrowed
// (docs/architecture/adoption.md). All functions block.
#pragma once

#include "fs/volumes/origins/clone_adopter.h"
#include "fs/volumes/origins/origin_scheduler.h"
#include "fs/volumes/volume_editor.h"

namespace etcfs::fs {

class OriginReleaser {
 public:
  struct Deps {
    StoreLimits& limits;
    const volume::Catalog& catalog;
    JobBoard& board;
    const PinStore& pins;
    const SnapshotRemover& snapshots;
    const VolumeEditor& editor;
    OriginScheduler& scheduler;
    const CloneAdopter::Deps& adopter;
  };
  explicit OriginReleaser(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  // One attempt at any release job that this node owns. The job may still exist after a success.
  Result<void> release(const StoredJob& job) const;

 private:
  struct Pass {
    StoredJob job;
    volume::Stored<meta::Snapshot> origin;  // at the start
    bool repeated = false;                  // an earlier attempt may have removed pins
    std::uint64_t cost = 0;
    bool complete = true;
    bool pins_changed = false;
    std::optional<std::set<ArenaNo>> arenas;  // of those pins, if they are known
    std::optional<std::uint64_t> kept_blocks;
  };

  // Returns false if the job continues, on this node or another.
  Result<bool> run(Pass& pass) const;
  Result<bool> drop_unused(Pass& pass, const OriginSurvey& survey) const;  // likewise
  Result<CloneAdopter::Outcome> adopt(StoredJob& job, const OriginSurvey& survey) const;
  Result<void> store(const StoredJob& job, const meta::Job& record) const;
  Result<void> await_nodes(StoredJob& job) const;
  Result<void> detach(SnapshotId origin, VolumeId clone) const;
  Result<void> finish(const Pass& pass) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
