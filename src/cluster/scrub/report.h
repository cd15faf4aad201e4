// Collects the findings of a scan, finds their paths and publishes them.
#pragma once

#include <initializer_list>
#include <set>

#include "check/finding.h"
#include "cluster/scrub/job.h"

namespace etcfs::cluster::scrub {

using check::Code;
using Codes = std::initializer_list<Code>;

// The inode that an i/, x/ or d/ key belongs to; 0 for other keys.
Ino owner_of(const meta::Keys& keys, const std::string& key);

// Runs the checks of src/check on some records, which must be in key order within each kind. Only
// `codes` are returned: the caller names those that the absence of other records cannot cause.
check::Findings check_records(const meta::Keys& keys, const Records& records, Codes codes);

class Report {
 public:
  explicit Report(Job& job) : job_(job) {}

  // A key has at most one finding of each code. `ino` defaults to the inode that the key belongs
  // to. A path `below` that inode makes a finding of its own.
  void add(std::string_view code, const std::string& key, std::string message, Ino ino = {},
           std::string below = {});
  void add(const check::Finding& finding, Ino ino = {});
  // Reads the ranges at one revision and adds what check_records() finds. Blocks.
  Result<void> verify(const std::vector<meta::RangeOp>& ops, Codes codes);

  bool empty() const { return count_ == 0; }
  void clear();
  // Logs the findings and moves them to the pass, whose next commit stores them. Blocks.
  Result<void> publish();

 private:
  Job& job_;
  std::vector<meta::ScrubFinding> findings_;
  std::set<std::string> seen_;
  std::uint64_t count_ = 0;
};

}  // namespace etcfs::cluster::scrub
