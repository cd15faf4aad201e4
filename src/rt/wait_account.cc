#include "rt/wait_account.h"

#include <utility>

#include "rt/runtime_impl.h"

namespace etcfs::rt {

WaitAccount::WaitAccount()
    : fiber_(Runtime::current().self()),
      outer_(std::exchange(fiber_->wait_account, this)),
      begin_(now()),
      switched_(begin_) {}

WaitAccount::~WaitAccount() { fiber_->wait_account = outer_; }

WaitAccount::Times WaitAccount::times(Time now) const {
  Times times = times_;
  times[static_cast<std::size_t>(cause_)] += now - switched_;
  return times;
}

WaitCause WaitAccount::switch_to(WaitCause cause) {
  const Time before = std::exchange(switched_, now());
  times_[static_cast<std::size_t>(cause_)] += switched_ - before;
  return std::exchange(cause_, cause);
}

WaitScope::WaitScope(WaitCause cause)
    : account_(Runtime::in_fiber() ? Runtime::current().self()->wait_account : nullptr),
      outer_(account_ ? account_->switch_to(cause) : cause) {}

WaitScope::~WaitScope() {
  if (account_) account_->switch_to(outer_);
}

}  // namespace etcfs::rt
