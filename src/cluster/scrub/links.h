// LinkTable: counts the entries that name each inode, in 24 bytes a file.
//
// Every change to an inode's names also rewrites the inode. The count is therefore exact for an
// inode that has not been written since the scan began, however long the scan took.
#pragma once

#include <deque>

#include "cluster/scrub/report.h"
#include "meta/schema/records.h"

namespace etcfs::cluster::scrub {

class LinkTable {
 public:
  // `inode` is empty if the record is damaged. `changed`: it was written after the scan began.
  static meta::ScrubFact inode_fact(Ino ino, const meta::Inode& inode, bool changed);
  static meta::ScrubFact link_fact(Ino directory, Ino target);
  void apply(const meta::ScrubFact& fact);  // inodes come first, in ascending order
  void mark_orphan(Ino ino);

  // False means that the records need a closer look, not that they are wrong.
  bool agrees(Ino directory, const meta::Dirent& entry);
  bool has_external_extents(Ino ino);

  // Reports wrong link counts and cycles, after all entries and orphans were seen. Blocks.
  Result<void> audit(Job& job, Revision base, Report& report);

 private:
  struct Row {
    Ino ino;
    std::uint32_t nlink = 0, entries = 0;
    std::uint8_t type = 0;
    bool changed = false, external = false, orphan = false;
  };
  struct Directory {
    Ino ino, parent;
    std::uint64_t next_cookie = 0;
    std::uint32_t subdirectories = 0;
    std::uint32_t walk = 0;  // the first search for cycles that came here
  };

  std::optional<check::Finding> mismatch(const meta::Keys& keys, const Row& row);
  void check_cycles(const meta::Keys& keys, Report& report);

  std::deque<Row> rows_;
  std::deque<Directory> directories_;
};

}  // namespace etcfs::cluster::scrub
