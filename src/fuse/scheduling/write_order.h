// WriteOrder stores the parts of a direct write in their order.
//
// The kernel sends all parts of a large direct write at once, as unrelated requests. Each may wait
// for something else. An append would then be stored with its parts swapped, and a growing file
// would show zeros in place of an earlier part.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <tuple>

#include "fuse/protocol.h"
#include "rt/rt.h"

namespace etcfs::fuse {

// All members ignore a request that is no direct WRITE.
class WriteOrder {
 public:
  // Must follow the read of the request without a wait in between.
  void add(const fuse_in_header& request) {
    if (const auto part = part_of(request)) unstored_.insert(*part);
  }
  // Blocks while an earlier write of the same descriptor ends where this one begins.
  void wait_for_turn(const fuse_in_header& request) {
    if (!part_of(request)) return;
    const auto& in = argument<fuse_write_in>(request);
    const Part first{in.fh, in.offset, 0}, own{in.fh, in.offset, request.unique & ~kResent};
    stored_.wait([&] { return unstored_.lower_bound(first) == unstored_.lower_bound(own); });
  }
  // The write is stored or has failed. It may be removed more than once.
  void remove(const fuse_in_header& request) {
    if (const auto part = part_of(request); part && unstored_.erase(*part) > 0)
      stored_.notify_all();
  }

 private:
  using Part = std::tuple<std::uint64_t, std::uint64_t, std::uint64_t>;  // handle, end, number

  // The kernel names a lock owner only for a transfer that bypasses its cache.
  static std::optional<Part> part_of(const fuse_in_header& request) {
    if (request.opcode != FUSE_WRITE) return std::nullopt;
    const auto& in = argument<fuse_write_in>(request);
    if (!(in.write_flags & FUSE_WRITE_LOCKOWNER)) return std::nullopt;
    return Part{in.fh, in.offset + in.size, request.unique & ~kResent};
  }

  std::set<Part> unstored_;
  rt::Condition stored_;
};

}  // namespace etcfs::fuse
