// PendingTruncate: a truncate that readers see already, but that has not committed. It commits with
// a write set that began after it, because an earlier set lacks the data written since.
#pragma once

#include <algorithm>
#include <cstdint>
#include <utility>

namespace etcfs::fs {

inline constexpr std::uint64_t kNoCut = UINT64_MAX;

class PendingTruncate {
 public:
  bool pending() const { return size_ != kNoCut; }
  std::uint64_t size() const { return size_; }  // kNoCut unless pending()
  // The offset from which the committed extents are void, also during commit(). kNoCut if none are.
  std::uint64_t void_from() const { return std::min(size_, committing_); }

  // Defers even if the size stays the same, because the write sets have lost data.
  void add(std::uint64_t size) {
    size_ = std::min(size_, size);
    defer();
  }
  void discard() { size_ = kNoCut; }

  std::uint64_t begin_round() { return rounds_++; }  // numbers a new write set
  std::uint64_t next_round() const { return rounds_; }
  void defer() { first_round_ = rounds_; }  // no existing write set may commit it
  bool commits_with(std::uint64_t round) const { return pending() && round >= first_round_; }
  // `apply(size)` may block. A truncate that arrives meanwhile stays pending.
  template <class Apply>
  void commit(const Apply& apply) {
    committing_ = std::exchange(size_, kNoCut);
    apply(committing_);
    committing_ = kNoCut;
  }

 private:
  std::uint64_t size_ = kNoCut, committing_ = kNoCut;
  std::uint64_t rounds_ = 0, first_round_ = 0;
};

}  // namespace etcfs::fs
