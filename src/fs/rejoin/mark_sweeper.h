// MarkSweeper ends the marks of discarded changes on inodes that no longer exist. Nothing tells
// this node that another one has deleted a file, so it reads the records, without taking a lock.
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
  };
  explicit MarkSweeper(const Deps& deps) : d_(deps) {}

  void run();  // blocks until the shutdown

 private:
  bool is_deleted(Ino ino) const;

  const Deps d_;
};

}  // namespace etcfs::fs
