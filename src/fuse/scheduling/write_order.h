// WriteOrder stores the parts of a direct write in their order.
//
// The kernel sends all parts of a large direct write at once, as unrelated requests. Each may wait
// for something else. An append would then be stored with its parts swapped, and a growing file
// would show zeros in place of an earlier part.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <tuple>
#include <utility>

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
  // False while an earlier write of the same descriptor ends where this one begins.
  bool has_turn(const fuse_in_header& request) const {
    if (!part_of(request)) return true;
    const auto& in = argument<fuse_write_in>(request);
    const Part first{in.fh, in.offset, 0}, own{in.fh, in.offset, request.unique & ~kResent};
    return unstored_.lower_bound(first) == unstored_.lower_bound(own);
  }
  void wait() { changed_.wait(); }  // until the next remove() or wake()
  void wake() { changed_.notify_all(); }
  // The write is stored or has failed. False if it was removed before.
  bool remove(const fuse_in_header& request) {
    const auto part = part_of(request);
    if (!part || unstored_.erase(*part) == 0) return false;
    const std::uint64_t handle = std::get<0>(*part);
    const auto next = unstored_.lower_bound({handle, 0, 0});
    if (next == unstored_.end() || std::get<0>(*next) != handle) refused_.erase(handle);
    wake();
    return true;
  }

  // An append has failed. The kernel runs one append of a file at a time, so the descriptor's
  // other unstored writes are later parts of that call. They must not take its place.
  void refuse_later_parts(const fuse_in_header& request, int error) {
    if (const auto part = part_of(request))
      refused_[std::get<0>(*part)] = {request.unique & ~kResent, error};
  }
  int refusal_of(const fuse_in_header& request) const {  // 0: none
    const auto it = refused_.find(argument<fuse_write_in>(request).fh);
    const bool later = it != refused_.end() && (request.unique & ~kResent) > it->second.first;
    return later && part_of(request) ? it->second.second : 0;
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
  std::map<std::uint64_t, std::pair<std::uint64_t, int>> refused_;  // handle: number, error
  rt::Condition changed_;
};

}  // namespace etcfs::fuse
