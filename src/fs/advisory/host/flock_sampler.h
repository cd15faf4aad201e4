// FlockSampler: reads the kernel's table of locks while programs have directories open. A read
// takes milliseconds and delays the lock calls of the whole host, so the reads become rarer the
// longer nothing has happened, and a directory that is closed again at once causes none.
#pragma once

#include <functional>
#include <map>

#include "fs/advisory/host/host_locks.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/types.h"

namespace etcfs::fs {

class FlockSampler {
 public:
  // `on_sample` gets the table and the time at which its read began. It must not block.
  using OnSample = std::function<void(const FlockTable&, Time)>;
  // A routine read is omitted unless `matters`.
  FlockSampler(Lifecycle& lifecycle, HostLocks* host, std::function<bool()> matters,
               OnSample on_sample)
      : lifecycle_(lifecycle),
        host_(host),
        matters_(std::move(matters)),
        on_sample_(std::move(on_sample)) {}

  void note_opened(Handle handle);
  void note_closed(Handle handle) { opened_.erase(handle); }
  void note_activity();  // locks may change soon
  // Blocks until a read that begins after this call has ended or failed.
  void sample_now();
  void wake();  // after Lifecycle::close(), that ends the fiber

 private:
  void run();
  Time next_read() const;

  Lifecycle& lifecycle_;
  HostLocks* const host_;
  const std::function<bool()> matters_;
  const OnSample on_sample_;
  std::map<Handle, Time> opened_;  // handles ascend with time
  Time last_activity_{}, last_read_{};
  Nanos least_pause_{0};  // by the size of the table
  std::uint64_t reads_begun_ = 0, reads_ended_ = 0;
  bool running_ = false, asked_ = false;
  Time sleeps_until_{};
  rt::Condition wakeup_, read_ended_;
};

}  // namespace etcfs::fs
