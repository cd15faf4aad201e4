// MarkSweeper ends the marks of discarded changes on inodes that no longer exist. Nothing tells
// this node that another one has deleted a file, so it reads the records, without taking a lock.
// It also ends the bars of services that no longer exist.
#pragma once

#include "fs/open/open_file_table.h"
#include "fs/store/record_reader.h"

namespace etcfs::fs {

class MarkSweeper {
 public:
  struct Deps {
    const meta::Keys& keys;
    meta::CommitStream& stream;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    OpenFileTable& opens;
    Processes* processes;  // may be null
  };
  explicit MarkSweeper(const Deps& deps) : d_(deps) {}

  void run();  // blocks until the shutdown

 private:
  bool is_deleted(Ino ino) const;
  void sweep_bars();

  const Deps d_;
  Time next_bar_sweep_{};
};

}  // namespace etcfs::fs
