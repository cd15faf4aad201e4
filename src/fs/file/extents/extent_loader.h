// ExtentLoader reads and verifies the x/ records of a file. If it has retained the map from an
// earlier lock, it reads only what other nodes have changed since.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>

#include "fs/file/extents/retained_extents.h"
#include "fs/file/file_host.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class ExtentLoader {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::CommitStream& stream;
    FileHost& host;
  };
  explicit ExtentLoader(const Deps& deps) : d_(deps) {}

  // Blocks. `record` is the file's inode.
  Result<ExtentRecords> load(Ino ino, const meta::Inode& record);
  // The file's lock is about to be released, and `map` includes the steps that have yet to commit.
  void retain(Ino ino, ExtentRecords map);
  // Reads and retains a map that is not retained yet. It needs no lock, because load() adds the
  // later changes. Returns true if it has blocked.
  bool prefetch(Ino ino);
  void stop() { stopped_ = true; }  // loads stop waiting for etcd

 private:
  using Changes = std::map<meta::RecordStart, Extents>;

  Result<ExtentRecords> read_all(Ino ino) const;
  // Nothing if the whole map must be read instead.
  Result<std::optional<ExtentRecords>> read_changes(Ino ino, ExtentRecords known) const;
  Result<void> scan(meta::RangeOp range, Revision& at,
                    const std::function<Result<void>(const meta::KeyValue&)>& take) const;
  Result<meta::RangeReply> read(const meta::RangeOp& op, Revision at) const;
  Reason report_damage(const std::string& key, Ino ino) const;

  const Deps d_;
  RetainedExtents retained_;
  bool stopped_ = false;
};

}  // namespace etcfs::fs
