// Lifecycle: admits operations and owns the background fibers of one Filesystem. Shutdown calls
// close(), stop() and join() in that order.
#pragma once

#include <functional>
#include <utility>

#include "rt/rt.h"

namespace etcfs::fs {

inline WallTime wall_now() { return rt::Runtime::current().wall_now(); }

// Keeps a gate from closing while it lives. False if the gate was closed already.
class GatePass {
 public:
  explicit GatePass(rt::Gate& gate) : gate_(gate), inside_(gate.try_enter()) {}
  ~GatePass() {
    if (inside_) gate_.leave();
  }
  GatePass(const GatePass&) = delete;
  explicit operator bool() const { return inside_; }

 private:
  rt::Gate& gate_;
  const bool inside_;
};

class Lifecycle {
 public:
  GatePass enter() { return GatePass(gate_); }
  // Refuses new operations and blocks until the running ones have ended.
  void close() { gate_.close(); }
  bool closed() const { return gate_.closed(); }

  void spawn(std::function<void()> body) { fibers_.spawn(std::move(body)); }
  rt::Group& fibers() { return fibers_; }
  void stop() {
    stopping_ = true;
    wake_workers();
  }
  bool stopping() const { return stopping_; }
  void join() { fibers_.wait(); }

  // Background fibers sleep here until wake_workers() finds `ready` true, or until stop().
  template <class Ready>
  void wait_for_work(Ready ready) {
    work_.wait([&] { return stopping_ || ready(); });
  }
  template <class Ready>
  void wait_for_work(Nanos timeout, Ready ready) {
    work_.wait_until(rt::now() + timeout, [&] { return stopping_ || ready(); });
  }
  void wait_for_wakeup(Nanos timeout) { work_.wait_until(rt::now() + timeout); }
  void wake_workers() { work_.notify_all(); }
  // Returns false, possibly early, after stop().
  bool sleep_for(Nanos duration) {
    wait_for_work(duration, [] { return false; });
    return !stopping_;
  }

 private:
  rt::Group fibers_{rt::Runtime::current(), "fs"};
  rt::Gate gate_;
  rt::Condition work_;
  bool stopping_ = false;
};

}  // namespace etcfs::fs
