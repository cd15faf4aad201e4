// HoleReservations holds space and quota for holes that a mapping can store into without a request
// (docs/architecture/kernel-caches.md#holes-below-a-mapping).
//
// It counts the holes that the kernel may have cached, and does not track single blocks. The kernel
// limits a mount's dirty pages, so a file reserves at most kMaxBlocks. Members block only if they
// say so.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <vector>

#include "fs/file/buffer/reservation_ledger.h"

namespace etcfs::fs {

// So many blocks of [first, end) are holes.
struct Holes {
  void add(const Holes& other) {
    first = std::min(first, other.first);
    end = std::max(end, other.end);
    blocks += other.blocks;
  }

  std::uint64_t first = UINT64_MAX, end = 0, blocks = 0;
};

class HoleReservations {
 public:
  static constexpr std::uint64_t kMaxBlocks = 64 * kMiB / kBlockBytes;

  HoleReservations(ReservationLedger& ledger, const FileHost& host)
      : ledger_(ledger), host_(host) {}

  // In a range of bytes whose extents are loaded.
  static Holes find(const InodeRef& file, std::uint64_t from, std::uint64_t to);

  // Both reserve what the file lacks if `more` holes are cached. The second blocks, under a pin.
  bool reserve_at_once(const InodeRef& file, std::uint64_t more);
  Result<void> reserve(const InodeRef& file, std::uint64_t more);
  void add(const InodeRef& file, const Holes& cached) { entry(file).cached.add(cached); }
  bool are_cached(Ino file) const {
    const auto it = files_.find(file);
    return it != files_.end() && it->second.wanted(0) > 0;
  }
  bool is_short(Ino file) const;
  std::uint64_t reserved(Ino file) const;

  // A writeback fills holes. It takes `blocks` of the file's reserved ones.
  void fill(InodeState& file, std::uint64_t holes, std::uint64_t blocks, SpaceReservation& into);

  // The caller invalidates the returned range in between.
  Holes begin_eviction(Ino file);
  void end_eviction(Ino file);
  void forget(Ino file);  // no mapping can store into it any more
  std::vector<Ino> files() const;

  // The handler learns that a writer of any node lacks space or quota. It must not block.
  void on_shortage(std::function<void()> handler) { on_shortage_ = std::move(handler); }
  void note_shortage();
  // While the writer asks, nothing new is reserved, or it would never see the end.
  bool in_shortage() const { return rt::now() < shortage_until_; }
  // False for a file whose own writer waits for room: its dirty pages wait for that writer.
  bool will_free() const;

 private:
  struct Entry {
    Entry(ReservationLedger& ledger, const InodeRef& inode)
        : file(inode), data(inode), space(ledger, *inode) {}
    std::uint64_t wanted(std::uint64_t more) const {
      return std::min(kMaxBlocks, cached.blocks + leaving.value_or(0) + more);
    }

    const InodeRef file;
    const DataUse data;
    SpaceReservation space;  // also charged to the quota
    Holes cached;
    std::optional<std::uint64_t> leaving;  // the holes of an eviction
  };

  Entry& entry(const InodeRef& file);
  std::uint64_t missing(Ino file, std::uint64_t more) const;
  bool has_quota(const InodeState& file, std::uint64_t blocks) const;
  void keep(const InodeRef& file, SpaceReservation& space);
  void give(Entry& from, std::uint64_t blocks, SpaceReservation& into);
  void trim(Ino file);

  ReservationLedger& ledger_;
  const FileHost& host_;
  std::map<Ino, Entry> files_;
  std::function<void()> on_shortage_;
  Time shortage_until_{};
};

}  // namespace etcfs::fs
