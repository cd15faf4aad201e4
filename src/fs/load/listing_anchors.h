// ListingAnchors: finds the name at which a listing by name continues.
//
// An offset has no room for a name, so it has the entry's cookie, its anchor. A cookie never passes
// to another name. The answer therefore needs no lock, and stays right after the entry's removal.
#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <string_view>
#include <vector>

#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class ListingAnchors {
 public:
  struct Deps {
    const meta::Keys& keys;
    meta::CommitStream& stream;
    const RecordReader& reader;
  };
  explicit ListingAnchors(const Deps& deps) : d_(deps) {}

  // Returns the anchor. A damaged entry passes cookie 0.
  std::uint64_t remember(Ino directory, std::uint64_t cookie, std::string_view name);
  // Searches memory, then the directory, then etcd's history. kStale if none has it. May block.
  Result<std::string> name_of(Ino directory, std::uint64_t anchor);

 private:
  struct Batch {
    Ino directory;
    std::vector<std::uint64_t> anchors;
    std::vector<std::uint32_t> ends;  // in `names`
    std::string names;
  };
  Result<std::string> search(Ino directory, std::uint64_t anchor, Revision at);
  Result<Revision> first_revision_with(Ino directory, std::uint64_t cookie) const;

  const Deps d_;
  std::deque<Batch> batches_;  // the latest first
  std::size_t bytes_ = 0;
};

}  // namespace etcfs::fs
