// UnconfirmedReplies: the replies with a cache timeout that the kernel may not have processed yet.
// An invalidation that overtakes such a reply has no effect, so a lock release waits for them.
//
// The thread that asked processes the reply before it can send another synchronous request. Without
// such a request, coherence assumes that the kernel has processed the reply after kReplyDelay.
#pragma once

#include <algorithm>
#include <cstdint>
#include <vector>

#include "fs/lifecycle/request_context.h"
#include "rt/rt.h"

namespace etcfs::fs {

inline constexpr Nanos kReplyDelay = 50ms;

class UnconfirmedReplies {
 public:
  // The reply in preparation gets a timeout. Requests without a known thread count as thread 0.
  void add() {
    const RequestContext* request = RequestContext::current();
    const std::int32_t thread = request ? request->thread() : 0;
    const Time now = rt::now();
    std::erase_if(replies_, [now](const Reply& reply) { return reply.last + kReplyDelay <= now; });
    const auto known = std::ranges::find(replies_, thread, &Reply::thread);
    if (known == replies_.end())
      replies_.push_back({thread, now, now});
    else
      known->last = now;
  }
  void confirm(std::int32_t thread) {
    if (thread == 0) return;
    if (std::erase_if(replies_, [thread](const Reply& reply) { return reply.thread == thread; }))
      confirmed_.notify_all();
  }
  bool includes(Time chosen) const {
    return rt::now() < chosen + kReplyDelay &&
           std::ranges::any_of(replies_, [&](const Reply& r) { return r.first <= chosen; });
  }
  // Blocks until the kernel has processed the replies whose timeouts were chosen up to `chosen`.
  void wait(Time chosen) {
    confirmed_.wait_until(chosen + kReplyDelay, [&] { return !includes(chosen); });
  }

 private:
  struct Reply {
    std::int32_t thread;
    Time first, last;
  };
  std::vector<Reply> replies_;
  rt::Condition confirmed_;
};

}  // namespace etcfs::fs
