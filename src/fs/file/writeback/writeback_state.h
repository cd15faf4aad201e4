// The parts of FileData that order a file's rounds of writeback and record how they ended.
#pragma once

#include <algorithm>
#include <cstdint>
#include <mutex>
#include <optional>
#include <utility>

#include "base/result.h"
#include "rt/rt.h"

namespace etcfs::fs {

// A round locks the file's write turn and then its commit turn, hand over hand. The next round can
// therefore write while this one flushes, and commits keep their order. No holder of a commit turn
// waits for a write turn.
class WritebackTurns {
 public:
  class Round {
   public:
    explicit Round(WritebackTurns& turns) : turns_(&turns), held_(turns.write_) {}  // may block
    void begin_commit() { held_ = std::unique_lock(turns_->commit_); }              // may block
    // For a change of the extents before the round writes. May block.
    [[nodiscard]] std::unique_lock<rt::Mutex> exclude_commits() {
      return std::unique_lock(turns_->commit_);
    }
    void end() { held_.unlock(); }

   private:
    WritebackTurns* turns_;
    std::unique_lock<rt::Mutex> held_;
  };
  // Waits for the running rounds, and keeps new ones out.
  class Exclusion {
   public:
    explicit Exclusion(WritebackTurns& turns) : write_(turns.write_), commit_(turns.commit_) {}

   private:
    const std::lock_guard<rt::Mutex> write_, commit_;
  };

  bool writing() const { return write_.locked(); }  // a new round would block
  bool in_use() const { return write_.locked() || commit_.locked(); }

 private:
  rt::Mutex write_, commit_;
};

class WritebackErrors {
 public:
  // Both keep the error for the next flush, and delay background writeback.
  void record(Reason reason, Nanos retry_delay) {
    unreported_ = last_ = reason;
    ++consecutive_;
    ++total_;
    retry_at_ = rt::now() + retry_delay;
  }
  void record_device_error(Reason reason) {
    constexpr Nanos kBaseDelay = 100ms, kMaxDelay = 10s;
    record(reason, std::min(kBaseDelay * (1 << std::min(consecutive_ + 1, 7u)), kMaxDelay));
  }
  void record_rewrite() { ++rewrites_; }  // data is dirty again, without an error
  void record_success() { consecutive_ = 0; }
  std::optional<Reason> take() { return std::exchange(unreported_, std::nullopt); }

  bool has_unreported() const { return unreported_.has_value(); }
  bool may_retry() const { return retry_at_ <= rt::now(); }
  std::uint32_t consecutive() const { return consecutive_; }
  std::uint64_t total() const { return total_; }
  Reason last() const { return last_; }
  std::uint64_t rewrites() const { return rewrites_; }

 private:
  std::optional<Reason> unreported_;
  Reason last_ = Reason::kIo;
  std::uint32_t consecutive_ = 0;
  std::uint64_t total_ = 0, rewrites_ = 0;
  Time retry_at_{};
};

// Whether the file is in WritebackScheduler's queue of files to start at once.
class ExpediteMark {
 public:
  bool queued() const { return queued_; }

 private:
  friend class WritebackScheduler;
  bool queued_ = false;
};

}  // namespace etcfs::fs
