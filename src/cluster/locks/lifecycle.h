// The run state of the lock service, and the fibers of all its parts.
#pragma once

#include <functional>
#include <optional>
#include <utility>

#include "base/assert.h"
#include "base/result.h"
#include "rt/rt.h"

namespace etcfs::cluster::locks {

class Lifecycle {
 public:
  // `restarted`: this process continues the epoch of an earlier one.
  // `wake_others` wakes the fibers that wait on other conditions than changed().
  Lifecycle(bool restarted, std::function<void()> wake_others)
      : restarted_(restarted), wake_others_(std::move(wake_others)) {}

  bool started() const { return fibers_.has_value(); }
  bool ended() const { return state_ != State::kActive; }
  bool fenced() const { return state_ == State::kFenced; }
  Result<void> status() const {
    if (!ended()) return {};
    return fenced() ? Reason::kFenced : Reason::kShutdown;
  }

  bool restarted() const { return restarted_; }
  // Until the previous process's uncommitted state is back in memory, its locks must stay.
  bool restoring() const { return restarted_ && !restored_at_; }
  Time restored_at() const { return restored_at_.value_or(Time{}); }
  void finish_restoring() { restored_at_ = rt::now(); }

  void start() {
    ETCFS_ASSERT(!started());
    fibers_.emplace(rt::Runtime::current(), "locks");
  }
  void spawn(std::function<void()> body) {
    ETCFS_ASSERT(started());
    fibers_->spawn(std::move(body));
  }
  void fence() {
    if (std::exchange(state_, State::kFenced) != State::kFenced) wake_all();
  }
  // Blocks until all fibers have returned.
  void stop() {
    if (!fenced()) state_ = State::kStopping;
    wake_all();
    if (started()) fibers_->wait();
  }
  // Unwinds the fibers as in a crash. Call it before destroying anything that they use.
  void kill() {
    if (started()) fibers_->kill();
  }

  // The condition for all waits that do not concern a single family.
  rt::Condition& changed() { return changed_; }
  void wake_all() {
    changed_.notify_all();
    wake_others_();
  }
  // Blocks. Returns false as soon as the service has ended.
  bool sleep_for(Nanos duration) {
    return !changed_.wait_until(rt::now() + duration, [this] { return ended(); });
  }

 private:
  enum class State { kActive, kStopping, kFenced };  // only ever advances

  State state_ = State::kActive;
  const bool restarted_;
  std::optional<Time> restored_at_;
  std::function<void()> wake_others_;
  rt::Condition changed_;
  std::optional<rt::Group> fibers_;
};

}  // namespace etcfs::cluster::locks
