// MapHistory: tells which bits of the free map have kept their value since a revision.
//
// A chunk that was not written is stable as a whole. The others are followed by a watch. The watch
// is not trusted to be complete: a gap in a key's versions makes all of its bits unstable.
#pragma once

#include <optional>

#include "cluster/scrub/block_set.h"
#include "cluster/scrub/job.h"
#include "meta/recovering_watch.h"

namespace etcfs::cluster::scrub {

class MapHistory {
 public:
  explicit MapHistory(Job& job) : job_(job) {}
  ~MapHistory() { job_.set_urgent_work(nullptr); }
  MapHistory(const MapHistory&) = delete;
  MapHistory& operator=(const MapHistory&) = delete;

  void start();  // blocks
  // The bits that were constant from `base` until `chunk` was read. Blocks.
  Result<Bits> stable_bits(const meta::KeyValue& chunk, Revision base);
  bool written(const std::string& key) const { return chunks_.contains(key); }

 private:
  struct Chunk {
    Bits first, changed;
    Revision created, first_event;
    Revision known_from{INT64_MAX};
    std::int64_t version = 0;  // the newest that `changed` includes
    bool is_list = false;      // of full chunks, with a bit for each
    Result<Bits> decode(const meta::KeyValue& kv) const;
    void include(const meta::KeyValue& kv, bool consecutive);
  };
  void observe(const meta::KeyValue& kv);
  Result<void> catch_up();

  Job& job_;
  std::map<std::string, Chunk> chunks_;
  std::vector<std::string> fresh_;
  std::optional<meta::RecoveringWatch> watch_;
};

}  // namespace etcfs::cluster::scrub
