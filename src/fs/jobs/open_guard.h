// OpenGuard: every node's part in a removal or rollback that needs an unused volume. While its job
// exists, opens in the volume wait, and the node reports whether it has a file open there
// (docs/architecture/volume-changes.md).
#pragma once

#include <map>
#include <set>

#include "block/space.h"
#include "fs/jobs/job_board.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class OpenGuard {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const block::Space& space;
    const RecordReader& reader;
    const OpenFileTable& opens;
    const volume::Catalog& catalog;
  };
  explicit OpenGuard(const Deps& deps) : d_(deps) {}

  // Runs `open`, which opens this file or a new one in this directory. Blocks.
  template <class Open>
  auto admit(Ino ino, const Open& open) -> decltype(open()) {
    if (!guards_.empty()) ETCFS_CHECK(await_guards(ino.family()));
    const Opening opening(opening_, ino.family());
    return open();
  }

  // Begins and ends the guards as the jobs say. Blocks.
  Result<void> follow(const std::vector<StoredJob>& jobs);
  // Decides for each new guard whether this node refuses it. Blocks.
  Result<void> decide();
  std::vector<Revision> refusals() const;  // for the acknowledgement

 private:
  class Opening {
   public:
    Opening(std::multiset<Family>& all, Family family) : all_(all), entry_(all.insert(family)) {}
    ~Opening() { all_.erase(entry_); }
    Opening(const Opening&) = delete;

   private:
    std::multiset<Family>& all_;
    const std::multiset<Family>::iterator entry_;
  };

  struct Guard {
    enum class State { kNew, kUnused, kRefused, kVolumeGone };
    bool covers(Family family) const;

    Revision job;  // its creation
    std::vector<volume::FamilyRange> families;
    Family unknown_from;  // the volume may get any later family
    State state = State::kNew;
  };

  Result<Guard> read_guard(const StoredJob& job) const;
  bool is_in_use(const Guard& guard) const;
  Result<void> await_guards(Family family) const;

  const Deps d_;
  std::map<VolumeId, Guard> guards_;
  std::multiset<Family> opening_;  // of the admitted opens that have no handle yet
};

}  // namespace etcfs::fs
