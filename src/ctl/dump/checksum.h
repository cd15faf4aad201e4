// The checksum in a dump's trailer.
#pragma once

#include <fmt/format.h>
#include <xxhash.h>

#include <memory>
#include <string>
#include <string_view>

#include "base/assert.h"

namespace etcfs::ctl::dump {

class Checksum {
 public:
  Checksum() : state_(XXH3_createState(), XXH3_freeState) {
    ETCFS_ASSERT(state_ != nullptr);
    reset();
  }
  void reset() { XXH3_128bits_reset(state_.get()); }
  void add(std::string_view bytes) {
    XXH3_128bits_update(state_.get(), bytes.data(), bytes.size());
  }
  // As xxh128sum prints it.
  std::string text() const {
    const XXH128_hash_t hash = XXH3_128bits_digest(state_.get());
    return fmt::format("{:016x}{:016x}", hash.high64, hash.low64);
  }

 private:
  const std::unique_ptr<XXH3_state_t, decltype(&XXH3_freeState)> state_;
};

}  // namespace etcfs::ctl::dump
