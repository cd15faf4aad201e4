// Sender: the source's side of `volume replicate` (docs/architecture/replication.md).
#pragma once

#include "ctl/dump/snapshot_reader.h"
#include "ctl/replication/channel.h"
#include "ctl/replication/site.h"
#include "ctl/replication/stream_sender.h"
#include "meta/schema/replication.h"

namespace etcfs::ctl::replication {

struct SendReport {
  std::string destination;  // as in ReplicaMark::peer
  std::string snapshot;     // that the copy shows now
  std::string base;         // of the first transfer; empty if everything was sent
  std::string kept;         // see Done
  std::uint64_t changed_inodes = 0, data_bytes = 0, resumed_bytes = 0;
  std::vector<std::string> removed;       // see Done
  std::vector<std::string> removed_here;  // received snapshots of a promoted volume
  std::vector<std::string> warnings;
};

class Sender {
 public:
  // The site's volume is selected, and the reader has its device.
  Sender(Site& site, dump::SnapshotReader& reader, Channel& channel, Progress& progress)
      : site_(site), reader_(reader), channel_(channel), progress_(progress) {}

  // Blocks.
  Result<SendReport> run(const meta::replication::Open& open);

 private:
  Result<meta::replication::Offer> make_offer() const;
  Result<void> adopt_base();
  Result<meta::SnapshotInfo> take_snapshot(std::uint64_t generation);
  Result<SentStream> send(const meta::SnapshotInfo& snapshot, std::uint64_t offset);
  Result<void> transfer(const meta::SnapshotInfo& snapshot, std::uint64_t offset);
  Result<bool> is_unchanged(const meta::SnapshotInfo& snapshot);
  Result<void> end_run(meta::replication::Finish finish);
  Result<void> await_done();
  Result<void> drop_older(const meta::SnapshotInfo& sent);
  Result<void> confirm(const meta::SnapshotInfo& snapshot);
  Result<void> drop(const Site::Unwanted& unwanted);

  Site& site_;
  dump::SnapshotReader& reader_;
  Channel& channel_;
  Progress& progress_;
  meta::replication::Ready ready_;
  const dump::OpenSnapshot* base_ = nullptr;
  SendReport report_;
};

}  // namespace etcfs::ctl::replication
