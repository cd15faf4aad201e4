// ExtentLoader reads and verifies the x/ records that a range of a file needs. If it has retained
// the map from an earlier lock, it reads only what other nodes have changed since.
#pragma once

#include <functional>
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
    // Is told of the extents that load() adds.
    std::function<void(std::span<const meta::Extent>)> loaded = [](auto) {};
  };
  explicit ExtentLoader(Deps deps) : d_(std::move(deps)) {}

  // Adds to `map` until the blocks [first, end) are loaded. The caller holds the file's lock, and
  // excludes other loads. Other fibers may change the loaded ranges meanwhile. Blocks.
  Result<void> load(const InodeState& file, ExtentRecords& map, std::uint64_t first,
                    std::uint64_t end);
  // The file's lock is about to be released, and `map` includes the steps that have yet to commit.
  // Takes the map if checking it later is cheaper than reading parts of it again.
  void retain(Ino ino, ExtentRecords& map);
  // Reads and retains the map of a small file, if it is not retained yet. It needs no lock, because
  // load() adds the later changes. Returns true if it has blocked.
  bool prefetch(const InodeState& file);
  void stop() { stopped_ = true; }  // loads stop waiting for etcd

 private:
  class Pages;

  Result<void> resume(Ino ino, ExtentRecords& map);
  Result<void> check_empty(const InodeState& file) const;
  // False if the map has become useless.
  Result<bool> read_changes(Ino ino, ExtentRecords& map) const;
  Result<meta::RangeReply> read(const meta::RangeOp& op, Revision at) const;
  Reason report_damage(const std::string& key, Ino ino) const;

  const Deps d_;
  RetainedExtents retained_;
  bool stopped_ = false;
};

}  // namespace etcfs::fs
