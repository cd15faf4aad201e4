// RecordSweep: checks the keys outside i/, d/ and x/, and collects those that can be cleaned up.
#pragma once

#include "cluster/scrub/blocks.h"
#include "cluster/scrub/links.h"
#include "cluster/scrub/volumes.h"

namespace etcfs::cluster::scrub {

class RecordSweep {
 public:
  RecordSweep(Job& job, Report& report, LinkTable& links, BlockAudit& blocks,
              const VolumeAudit& volumes)
      : job_(job), report_(report), links_(links), blocks_(blocks), volumes_(volumes) {}

  Result<void> run(Revision base);  // blocks

  // Transactions that each clear one record of a dead epoch, unless it was written again.
  const std::vector<meta::KvOp>& cleanups() const { return cleanups_; }
  // Orphans from before the scan on which no live node has a hold.
  const std::vector<Ino>& orphans() const { return orphans_; }

 private:
  Result<void> check_page(Records page, Revision base);
  Result<void> check_pins(Records page);
  Result<void> check_record(const meta::KeyValue& kv, Revision base);
  bool dead(const NodeName& node, Epoch epoch) const;
  bool of_dead_epoch(const meta::KeyValue& kv) const;
  void plan_cleanup(const meta::KeyValue& kv);

  Job& job_;
  Report& report_;
  LinkTable& links_;
  BlockAudit& blocks_;
  const VolumeAudit& volumes_;
  std::map<NodeName, Epoch> epochs_;
  std::set<Ino> held_;
  std::vector<meta::KvOp> cleanups_;
  std::vector<Ino> orphans_;
};

}  // namespace etcfs::cluster::scrub
