// DaemonState: the phase of a serving process, and the events that make it leave that phase
// (docs/architecture/daemon.md). Only Daemon's own fiber changes the phase. Events may be noted
// from any fiber or callback, and only the waits block.
#pragma once

#include "rt/rt.h"

namespace etcfs::daemon {

enum class Phase {
  kStarting,
  kServing,
  kRejoining,  // the epoch has ended, and requests wait for the next one
  kFailed,     // the node has left the cluster, and the mount fails all requests
  kStopping,
  kLeaving,  // unmounted with all data committed; only the node's departure remains
};

class DaemonState {
 public:
  Phase phase() const { return phase_; }
  void enter(Phase next);  // asserts that the transition is legal

  enum class SignalAction { kIgnore, kStop, kContinueStopping, kForceExit };
  SignalAction note_signal(Time now);  // SIGTERM or SIGINT
  void note_unmounted();
  // The mount must fail all requests. False if that is known already, or if the daemon is stopping.
  bool note_failure();
  void note_fence() { changed_.notify_all(); }  // the Node itself knows that it is fenced

  bool unmounted() const { return unmounted_; }
  bool must_fail() const { return must_fail_; }
  bool stopping() const { return phase_ >= Phase::kStopping; }
  bool ending() const { return signals_ > 0 || unmounted_ || stopping(); }  // or about to stop

  template <class Predicate>
  void wait(Predicate holds) {
    changed_.wait(holds);
  }

 private:
  Phase phase_ = Phase::kStarting;
  bool unmounted_ = false, must_fail_ = false;
  int signals_ = 0;
  Time last_signal_{};
  rt::Condition changed_;
};

}  // namespace etcfs::daemon
