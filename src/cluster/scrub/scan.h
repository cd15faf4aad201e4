// Scan: reads and checks all metadata once while the nodes keep changing it. It takes no lock and
// needs no revision for longer than a few requests. It changes nothing but the pass's checkpoint.
#pragma once

#include "cluster/scrub/records.h"

namespace etcfs::cluster::scrub {

class Scan {
 public:
  enum class Mode {
    kResumable,  // continues at the checkpoint and writes new ones
    kVerifying,  // starts afresh and relies only on what this process reads
  };
  Scan(Job& job, Report& report, Mode mode)
      : job_(job), keys_(job.keys()), report_(report), mode_(mode) {}

  Result<void> run();  // blocks

  // The result rests on a journal, which an offline repair may have outdated.
  bool resumed() const { return resumed_; }
  const ChunkBits& leaks() const;
  // Why the leaked blocks might still hold a file's data; empty if nothing suggests that.
  std::string doubt() const;
  const BlockAudit& blocks() const { return blocks_; }
  const RecordSweep& records() const { return records_; }

 private:
  Result<void> begin();
  Result<void> resume();
  Result<void> count_inodes();
  Result<void> sweep(meta::ScrubStage stage, std::string_view kind,
                     Result<void> (Scan::*visit)(const Records&));
  Records without_new_volumes(const Records& page);
  Result<void> checkpoint(meta::ScrubStage stage, std::string cursor);
  void learn(const meta::ScrubFact& fact);
  void apply(const meta::ScrubFact& fact);

  Result<void> check_inodes(const Records& page);
  Result<void> add_file(const meta::KeyValue& kv, const meta::Inode& inode);
  Result<void> add_extents(const std::string& key, VolumeId volume,
                           const std::vector<meta::Extent>& extents);
  Result<void> add_new_volumes();
  Result<void> check_large_file(Ino ino);
  Result<void> check_entries(const Records& page);
  void check_cookie(Ino directory, std::uint64_t cookie, const std::string& key);
  Result<void> check_extent_keys(const Records& page);

  Job& job_;
  const meta::Keys& keys_;
  Report& report_;
  const Mode mode_;
  Revision base_;
  Family family_end_;
  bool resumed_ = false;
  bool incomplete_ = false;  // some references may have been missed
  Ino gap_in_;               // a file that may have lost an x/ record

  MapHistory history_{job_};
  LinkTable links_;
  BlockAudit blocks_{job_, report_, history_};
  VolumeAudit volumes_{job_, report_};
  RecordSweep records_{job_, report_, links_, blocks_, volumes_};

  Records counter_, last_directory_;  // at most one each; context for a page of inodes
  // Those that the current file may refer to again, each after its Extent::sum_end().
  std::set<std::pair<std::uint64_t, std::uint64_t>> sum_blocks_;
  Ino cookie_directory_;
  std::map<std::uint64_t, std::bitset<64>> cookies_;
};

}  // namespace etcfs::cluster::scrub
