// Sender: the source's side of `volume replicate` (docs/architecture/replication.md).
#pragma once

#include <set>

#include "meta/schema/replication.h"
#include "replica/channel.h"
#include "replica/site.h"
#include "replica/snapshot_source.h"
#include "replica/stream_sender.h"

namespace etcfs::replica {

struct SendReport {
  std::string destination;  // as in ReplicaMark::peer
  std::string snapshot;     // that the copy shows now
  std::string base;         // of the first transfer; empty if everything was sent
  std::string kept;         // see Done
  std::uint64_t changed_inodes = 0, data_bytes = 0, resumed_bytes = 0;
  std::vector<std::string> removed;       // see Done
  std::vector<std::string> removed_here;  // received snapshots of a promoted volume
  std::vector<std::string> carried;       // the volume's own snapshots that this run has sent
  std::vector<std::string> warnings;
};

class Sender {
 public:
  // The site's volume is selected.
  Sender(Site& site, const SnapshotSource& source, Channel& channel, OnProgress progress)
      : site_(site), source_(source), channel_(channel), progress_(std::move(progress)) {}

  // Call one of these, once. They block.
  Result<SendReport> run(const meta::replication::Open& open, bool with_snapshots = false);
  // Changes nothing, and reports what a run with changes would keep and remove.
  Result<SendReport> preview(const meta::replication::Open& open, bool with_snapshots);
  const SendReport& unfinished() const { return report_; }  // after a failure

 private:
  Result<meta::replication::Offer> make_offer() const;
  Result<meta::replication::Offer> negotiate(FrameKind kind, const meta::replication::Open& open);
  Result<void> adopt_base();
  Result<meta::SnapshotInfo> take_snapshot(std::uint64_t generation);
  Result<SentStream> send(const SnapshotRef& base, const SnapshotRef& snapshot,
                          meta::replication::Begin begin);
  Result<void> commit(const SentStream& sent, std::string_view phase);
  Result<Snapshots> wanted_snapshots();
  Result<void> carry_snapshots();
  Result<SnapshotRef> carry(const SnapshotRef& base, const meta::SnapshotInfo& snapshot);
  Result<void> transfer(const meta::SnapshotInfo& snapshot, std::uint64_t offset);
  Result<bool> is_unchanged(const meta::SnapshotInfo& snapshot);
  Result<void> end_run(meta::replication::Finish finish);
  Result<void> await_done();
  std::set<SnapshotId> kept_history(std::uint64_t link) const;
  void note_removed_here(std::uint64_t link, const std::set<SnapshotId>& kept);
  Result<void> drop_all_but(const meta::ReplicaMark& sent);
  Result<void> confirm(const meta::SnapshotInfo& snapshot);
  Result<void> drop(const Site::Unwanted& unwanted);

  Site& site_;
  const SnapshotSource& source_;
  Channel& channel_;
  const OnProgress progress_;
  meta::replication::Ready ready_;
  SnapshotRef base_;
  SendReport report_;
};

}  // namespace etcfs::replica
