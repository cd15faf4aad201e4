// KillWatch: lets a killed process die while its request waits, for etcd or for anything else.
//
// Once the daemon has read a request, the kernel keeps its caller alive until the reply. KillWatch
// sends that reply, EINTR, and so abandons the request. Its handler goes on, and the kernel ignores
// the handler's own reply:
//
// - Closes and lock requests run to their end, because they release what the process held. Later
//   ones on the same file wait for them, which keeps the order that the kernel had.
// - Everything else is cancelled (rt/cancel.h) and has no effect unless it had already begun.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <vector>

#include "fuse/protocol.h"
#include "rt/cancel.h"
#include "rt/periodic.h"

namespace etcfs::fuse {

// False for a request that must not fail because of what happens to its caller.
bool can_abandon(const fuse_in_header& header);
// The file whose contents a request may change, or Ino{}.
Ino file_changed_by(const fuse_in_header& header);

class KillWatch {
 public:
  struct Kernel {
    std::function<bool(std::int32_t tid)> is_dying, is_exiting;  // see caller_info.h
    std::function<void(const fuse_in_header&)> reply_interrupted;
  };
  explicit KillWatch(Kernel kernel);

  bool is_closing(std::uint64_t handle) const;  // such a request is waiting
  // Handles INTERRUPT: the caller of that request has got a signal. The kernel sends it only after
  // the request has been read, so an unknown request has its reply or is direct I/O in its queue.
  void interrupt(std::uint64_t unique);

  // Lives in the handler's fiber for as long as the request does.
  class Watched {
   public:
    Watched(KillWatch& watch, const fuse_in_header& header);
    ~Watched();
    Watched(const Watched&) = delete;
    Watched& operator=(const Watched&) = delete;

    void wait_for_abandoned();  // the earlier requests that this one must follow; blocks
    bool abandoned() const { return abandoned_; }
    bool interrupted() const { return interrupted_; }

   private:
    friend class KillWatch;
    KillWatch& watch_;
    const fuse_in_header& header_;
    rt::CancelScope cancel_;
    bool seen_waiting_ = false, abandoned_ = false, interrupted_ = false;
  };

 private:
  void check_all();
  void check(Watched& request);

  Kernel kernel_;
  std::vector<Watched*> requests_;  // in order of arrival
  std::size_t abandoned_ = 0;
  // Threads that were let go lately. Each closes its files one by one and need not wait again.
  std::deque<std::uint32_t> killed_;
  rt::Condition finished_;
  rt::Periodic checker_;
};

}  // namespace etcfs::fuse
