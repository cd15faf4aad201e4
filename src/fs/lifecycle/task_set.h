// TaskSet: background tasks whose caller may stop waiting for them. They can outlive the set.
#pragma once

#include <cstddef>
#include <memory>
#include <utility>

#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class TaskSet {
 public:
  // `idle`, if not null, is notified whenever the last task ends.
  explicit TaskSet(Lifecycle& lifecycle, rt::Condition* idle = nullptr)
      : lifecycle_(lifecycle), idle_(idle) {}

  template <class Body>
  void start(Body body) {
    state_->running++;
    lifecycle_.spawn([idle = idle_, state = state_, body = std::move(body)] {
      body();
      if (--state->running > 0) return;
      state->ended.notify_all();
      if (idle) idle->notify_all();
    });
  }
  bool done() const { return state_->running == 0; }
  // Blocks until done() or the timeout, and returns done().
  bool wait_for(Nanos timeout) {
    return state_->ended.wait_until(rt::now() + timeout, [this] { return done(); });
  }

 private:
  struct State {
    std::size_t running = 0;
    rt::Condition ended;
  };

  Lifecycle& lifecycle_;
  rt::Condition* const idle_;
  const std::shared_ptr<State> state_ = std::make_shared<State>();
};

// Runs `body` in a task, and asks `gives_up` after each `interval` whether to stop waiting for it.
// Returns whether the task has ended.
template <class Body, class GivesUp>
bool await_task(Lifecycle& lifecycle, Body body, Nanos interval, const GivesUp& gives_up) {
  TaskSet task(lifecycle);
  task.start(std::move(body));
  while (!task.wait_for(interval))
    if (gives_up()) return false;
  return true;
}

}  // namespace etcfs::fs
