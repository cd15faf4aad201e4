// The record under the key `stamp`: the generation stamps that the device may show
// (docs/architecture/containment.md).
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

// All zero on a device that was never stamped.
struct Stamp {
  std::uint64_t generation = 0;
  std::uint64_t nonce = 0;  // tells apart two histories that have reached the same generation
  std::int64_t time = 0;    // seconds since 1970, for messages only
  friend bool operator==(const Stamp&, const Stamp&) = default;
};

struct AnnouncedStamp {
  Stamp stamp;
  NodeName writer;  // empty once no write of this stamp can be in flight
  Epoch writer_epoch;
};

struct StampRecord {
  std::vector<AnnouncedStamp> valid;  // never empty; ascending by generation
  std::uint64_t confirmed = 0;        // the highest generation known to have reached the device
  std::uint64_t requested = 0;        // a joining node waits for this generation
  std::map<NodeName, Epoch> mounts;   // the nodes that serve such requests

  static StampRecord of(const Stamp& stamp) { return {{{stamp}}, stamp.generation}; }
  const Stamp& newest() const { return valid.back().stamp; }
};

std::string stamp_key(const Keys& keys);
std::string encode(const StampRecord& record);
Result<StampRecord> decode_stamps(std::string_view bytes);

}  // namespace etcfs::meta
