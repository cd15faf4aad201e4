// BlockRepair finds the damaged blocks in the snapshot of a volume's last transfer, and has the
// daemon overwrite them with the other side's. That repairs every file that shares them.
#pragma once

#include "block/block_set.h"
#include "ctl/dump/snapshot_reader.h"
#include "ctl/volumes/common.h"
#include "replica/channel.h"
#include "replica/site.h"

namespace etcfs::ctl::replication {

struct RepairedFile {
  std::string path;  // within the snapshot
  std::uint64_t damaged_blocks = 0, repaired_blocks = 0;
  std::string problem;  // of the first block that stays damaged
};

struct RepairReport {
  std::string snapshot;
  std::uint64_t read_files = 0;
  std::vector<RepairedFile> files;
  std::set<std::string> not_covered;  // the scrubber lists them, but the snapshot lacks them
};

class BlockRepair {
 public:
  struct Options {
    bool all = false;  // read all files, not only those that the scrubber lists
    bool dry_run = false;
  };
  // The site's volume is selected, and the reader has its device.
  BlockRepair(replica::Site& site, dump::SnapshotReader& reader, replica::Channel& channel,
              Progress& progress, Options options)
      : site_(site), reader_(reader), channel_(channel), progress_(progress), options_(options) {}

  Result<RepairReport> run(const std::string& other_path);  // blocks

 private:
  Result<std::optional<std::set<Ino>>> listed_files();  // absent: the list is incomplete
  Result<void> find_damage(Ino ino, const meta::Inode& inode);
  // Returns why this block stays damaged, or nothing. An error ends the command.
  Result<std::string> repair(Ino ino, const std::string& path, std::uint64_t block);

  replica::Site& site_;
  dump::SnapshotReader& reader_;
  replica::Channel& channel_;
  Progress& progress_;
  const Options options_;
  const dump::OpenSnapshot* snapshot_ = nullptr;
  std::map<Ino, block::BlockSet> damaged_;  // file blocks
  RepairReport report_;
};

}  // namespace etcfs::ctl::replication
