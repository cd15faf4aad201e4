// Runs n blocking calls on a bounded number of fibers and waits for all of them.
#pragma once

#include <algorithm>
#include <cstddef>
#include <functional>
#include <memory>
#include <optional>

#include "base/result.h"
#include "rt/rt.h"

namespace etcfs::fs {

// A group that is created at its first use, and so becomes a child of that fiber's group.
class LazyGroup {
 public:
  explicit LazyGroup(const char* name) : name_(name) {}
  rt::Group& get() { return group_ ? *group_ : group_.emplace(rt::Runtime::current(), name_); }
  void wait() {
    if (group_) group_->wait();
  }
  void kill() {
    if (group_ && group_->size() > 0) group_->kill();
  }

 private:
  const char* const name_;
  std::optional<rt::Group> group_;
};

// Blocks until call(0) … call(n - 1) have all returned; at most `width` run at once, one of them in
// the calling fiber. `call` is kept alive by every fiber that uses it.
inline void fan_out(rt::Group& group, std::size_t n, std::size_t width,
                    std::function<void(std::size_t)> call) {
  struct State {
    std::function<void(std::size_t)> call;
    std::size_t n = 0, next = 0, running = 0;
    rt::Condition ended;
    void work() {
      while (next < n) call(next++);
    }
  };
  if (n == 0) return;
  if (n == 1) return call(0);
  auto state = std::make_shared<State>();
  state->call = std::move(call);
  state->n = n;
  const std::size_t helpers = std::min(n, width) - 1;
  state->running = helpers;
  for (std::size_t i = 0; i < helpers; ++i)
    group.spawn([state] {
      state->work();
      if (--state->running == 0) state->ended.notify_all();
    });
  state->work();
  state->ended.wait([&] { return state->running == 0; });
}

// The same, but no further call begins after one has failed. Returns the error.
inline Result<void> try_fan_out(rt::Group& group, std::size_t n, std::size_t width,
                                const std::function<Result<void>(std::size_t)>& call) {
  Result<void> result;
  fan_out(group, n, width, [&](std::size_t i) {
    if (!result) return;
    if (const Result<void> done = call(i); !done) result = done;
  });
  return result;
}

}  // namespace etcfs::fs
