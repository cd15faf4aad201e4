// SnapshotScan reads the files of all snapshots: volume by volume, and the newest snapshot first.
//
// A replica has its data only in snapshots, and replaces them faster than they can be read. If a
// snapshot is removed, the scan therefore continues at the same place in the volume's newest one.
#pragma once

#include <map>
#include <set>

#include "cluster/scrub/data_probe.h"
#include "cluster/scrub/data_report.h"
#include "volume/catalog.h"
#include "volume/manifest.h"

namespace etcfs::cluster::scrub {

class SnapshotScan {
 public:
  SnapshotScan(Job& job, const volume::Catalog& catalog, DataProbe& probe, DataReport& report,
               const RepairManifest& repair)
      : job_(job), catalog_(catalog), probe_(probe), report_(report), repair_(repair) {}

  static bool has_begun(const meta::ScrubPass& pass) { return pass.cursor.starts_with('~'); }
  Result<void> run();  // continues at the pass's cursor, and blocks

 private:
  Result<std::set<SnapshotId>> list_snapshots();
  Result<void> read_volume();
  Result<void> read_snapshot_or_successor();
  // These return kStale once the snapshot `id` has been removed.
  Result<meta::Snapshot> live_record(SnapshotId id);
  Result<void> read_snapshot(SnapshotId id);
  Result<void> check_copies(SnapshotId id, const volume::ByteSources& copies, std::uint64_t bytes);
  Result<void> read_files(SnapshotId id);
  Result<void> read_file(SnapshotId id, Ino ino, const meta::Inode& inode);
  Result<void> report_faults(SnapshotId id);
  Result<void> report(SnapshotId id, const std::map<std::string, DataFault>& by_path);

  Job& job_;
  const volume::Catalog& catalog_;
  DataProbe& probe_;
  DataReport& report_;
  const RepairManifest& repair_;
  // The position, which does not pass a fault in `faults_`.
  VolumeId lineage_;
  SnapshotId snapshot_;
  Ino ino_;
  std::uint64_t block_ = 0;

  std::unique_ptr<volume::Manifest> manifest_;
  std::map<Ino, DataFault> faults_;  // whose paths are not known yet
  bool has_read_one_ = false;        // of this volume
};

}  // namespace etcfs::cluster::scrub
