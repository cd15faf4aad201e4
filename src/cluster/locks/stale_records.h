// The records and requests of ended epochs. They lock nothing, with one exception: in-place marks
// block their files while the dead node's writes may still arrive (docs/architecture/fencing.md).
#pragma once

#include <functional>
#include <span>
#include <string>
#include <vector>

#include "cluster/locks/mirrors.h"

namespace etcfs::cluster::locks {

// Decides what the stale records of a family mean for a node that acquires it.
class StaleRecords {
 public:
  struct Assessment {
    FileModes blocked;                // X for the files that a late write may still reach
    Time next_unblock = Time::max();  // when `blocked` shrinks
    bool needs_flush = false;         // call flush() before taking any of the family over
    std::vector<RecordId> removable;
    bool others_remain = false;  // another holder has a record that is not removable
  };

  // `writes_end` returns the time after which no write of an ended epoch can reach the device.
  StaleRecords(const Holders& holders, std::function<Time(const HolderId&)> writes_end,
               std::function<Result<void>()> flush)
      : holders_(holders), writes_end_(std::move(writes_end)), flush_(std::move(flush)) {}

  bool is_stale(const HolderId& holder) const { return !holders_.is_live(holder); }
  // The time from which a stale record blocks nothing.
  Time expiry(const HolderId& holder, const Record& record) const;
  Assessment assess(const Records& records, Time now) const;
  // Makes the late writes that have arrived durable. Blocks.
  Result<void> flush() const { return flush_(); }

 private:
  const Holders& holders_;
  const std::function<Time(const HolderId&)> writes_end_;
  const std::function<Result<void>()> flush_;
};

// Deletes stale keys in the background, so that their families can again be prefetched, or acquired
// with one transaction.
class Sweeper {
 public:
  Sweeper(LockStore& store, const RequestMirror& requests, const StaleRecords& stale,
          Lifecycle& lifecycle, std::size_t txn_ops)
      : store_(store),
        requests_(requests),
        stale_(stale),
        lifecycle_(lifecycle),
        batch_size_(txn_ops / 2) {}

  // The body of a fiber that sweeps at the start, after schedule() and when marks expire.
  void run();
  void schedule();
  // One pass over all keys. Returns false if it has to be repeated. Blocks.
  bool sweep();
  // Deletes all records of this epoch, which must have released its locks for good. Blocks.
  void sweep_own();

 private:
  bool remove(std::span<const std::string> keys);

  LockStore& store_;
  const RequestMirror& requests_;
  const StaleRecords& stale_;
  Lifecycle& lifecycle_;
  const std::size_t batch_size_;
  bool scheduled_ = true;
  Time next_expiry_ = Time::max();  // of the marks that the last pass had to leave
};

}  // namespace etcfs::cluster::locks
