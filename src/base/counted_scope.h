// CountedScope: counts the fibers that are inside a scope. It also counts down when a crash unwinds
// the fiber.
#pragma once

#include <cstddef>
#include <functional>
#include <utility>

namespace etcfs {

class CountedScope {
 public:
  // `on_zero` runs if this scope is the last to end. It must not block.
  explicit CountedScope(std::size_t& count, std::function<void()> on_zero = {})
      : count_(count), on_zero_(std::move(on_zero)) {
    ++count_;
  }
  ~CountedScope() {
    if (--count_ == 0 && on_zero_) on_zero_();
  }
  CountedScope(const CountedScope&) = delete;
  CountedScope& operator=(const CountedScope&) = delete;

 private:
  std::size_t& count_;
  const std::function<void()> on_zero_;
};

}  // namespace etcfs
