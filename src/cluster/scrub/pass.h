// Pass: runs the scans of a claimed pass and reclaims what they prove to be unused.
#pragma once

#include "cluster/scrub/block_set.h"
#include "cluster/scrub/report.h"
#include "cluster/scrub/scrubber.h"

namespace etcfs::cluster::scrub {

class Scan;

class Pass {
 public:
  using Quarantine = std::function<void(const std::set<ArenaNo>&)>;
  // Calls during which the fiber must not be killed run inside `busy`.
  Pass(const Deps& deps, Job& job, rt::Gate& busy, Quarantine quarantine)
      : deps_(deps), job_(job), busy_(busy), quarantine_(std::move(quarantine)) {}

  Result<void> run();  // blocks

 private:
  Result<void> scrub_metadata();
  Result<void> repair_manifest(SnapshotId id);
  bool known_to_allocator(std::uint64_t block) const;
  Result<ChunkBits> confirm_with_allocator(const ChunkBits& leaks);
  Result<void> reclaim_blocks(const Scan& scan, const ChunkBits& confirmed);
  Result<std::string> free_blocks(ArenaNo arena, std::uint64_t chunk, const Bits& blocks);
  Result<void> reclaim_records(const std::vector<meta::KvOp>& cleanups);
  Result<void> reclaim_orphans(const std::vector<Ino>& orphans);
  Result<std::uint64_t> await_deletion(const std::vector<meta::RangeOp>& keys);
  Result<void> uninterrupted(const std::function<Result<void>()>& call);
  bool read_only() const { return deps_.read_only && deps_.read_only(); }

  const Deps& deps_;
  Job& job_;
  rt::Gate& busy_;
  const Quarantine quarantine_;
  Report report_{job_};
};

}  // namespace etcfs::cluster::scrub
