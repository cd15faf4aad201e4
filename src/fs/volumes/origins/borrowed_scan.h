// BorrowedScan: finds the borrowed extents of a volume that is in use.
//
// It visits every block that is still borrowed when it ends, and none that was not when it began.
// Extents move between the records of a file, so it sees each file at one revision. If etcd
// compacts that, it reads only the file's changed records again, and so it ends at any size.
#pragma once

#include "fs/jobs/task.h"
#include "rt/pacer.h"
#include "volume/catalog.h"

namespace etcfs::fs {

struct BorrowedRecord {
  Ino ino;
  std::vector<meta::Extent> extents;  // the borrowed ones, at least one
  bool may_repeat = false;            // an earlier record may have had some of them
};

class BorrowedScan {
 public:
  using Visitor = std::function<Result<void>(const BorrowedRecord&)>;  // may block
  BorrowedScan(const volume::Catalog& catalog, Task& task, Visitor visit)
      : catalog_(catalog), keys_(catalog.tree_keys()), task_(task), visit_(std::move(visit)) {}

  Result<void> run(std::span<const volume::FamilyRange> families);  // blocks
  std::uint64_t scanned() const { return scanned_; }                // records and extents

 private:
  // `at` is the revision of the inode, which has external extents.
  Result<void> scan_file(Ino ino, Revision at);
  // Visits the inode and the records before `end` if they have changed, and advances `at`.
  Result<void> catch_up(Ino ino, const std::string& end, Revision& at);
  Result<void> visit_records(Ino ino, const meta::RangeReply& page, bool may_repeat);
  Result<void> visit(BorrowedRecord record);

  const volume::Catalog& catalog_;
  const meta::Keys& keys_;
  Task& task_;
  const Visitor visit_;
  std::uint64_t records_ = 0, scanned_ = 0;
  rt::Pacer pacer_;
};

}  // namespace etcfs::fs
