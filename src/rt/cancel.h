// Cooperative cancellation of the work that a fiber does for somebody else. Cancelling wakes
// nothing: the fiber asks cancelled() at the points where it can still stop without an effect.
#pragma once

#include "rt/rt.h"

namespace etcfs::rt {

// Covers the fiber that creates it, until it is destroyed.
class CancelScope {
 public:
  CancelScope() : fiber_(Runtime::current().self()) {}
  ~CancelScope();
  CancelScope(const CancelScope&) = delete;
  CancelScope& operator=(const CancelScope&) = delete;

  void cancel();

 private:
  const Fiber* const fiber_;
};

bool cancelled(const Fiber* fiber);
bool cancelled();  // the current fiber

}  // namespace etcfs::rt
