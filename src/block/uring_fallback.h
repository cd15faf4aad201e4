// Device operations as blocking system calls on worker threads: all of them where io_uring is
// missing or forbidden, and discards everywhere.
#pragma once

#include <sys/uio.h>

#include <condition_variable>
#include <cstdint>
#include <deque>
#include <mutex>
#include <thread>
#include <vector>

#include "block/uring_files.h"
#include "rt/rt.h"

struct io_uring;

namespace etcfs::block {

// Sets up `ring` and checks that it accepts a request. Returns 0, or an errno and no ring.
int set_up_ring(io_uring& ring, unsigned depth);

// Gives the calling thread a descriptor table with only `a`, `b` and the standard descriptors.
bool keep_only_descriptors(int a, int b);
void close_in_thread(int fd);

struct DeviceOp {
  int opcode = 0;  // IORING_OP_READV, _WRITEV, _FSYNC, or _FALLOCATE for a discard
  std::uint64_t offset = 0, length = 0;
  iovec* pieces = nullptr;  // of a read or write
  unsigned count = 0;
  bool durable = false;
};

// Fencing relies on two properties:
// - Workers use the open file that holds the node's lock, so the lock outlasts every operation,
//   even if the process is killed.
// - A worker checks the deadline directly before the system call, so time in the queue counts.
class IoThreads {
 public:
  struct Completion {
    DeviceOp* op = nullptr;
    int result = 0;     // bytes transferred, or a negative errno
    bool late = false;  // the operation was not started
  };

  // Threads start on demand. All methods are for the runtime's thread.
  IoThreads(const rt::Runtime& clock, const DeviceFile& file, unsigned max_threads);
  ~IoThreads();

  // `op` must stay valid until its completion has been taken.
  void submit(DeviceOp& op, Time not_after);
  std::vector<Completion> take_completions();
  int ready_fd() const { return ready_.get(); }  // readable while there are completions
  void wait_for_completion() const;              // blocks the OS thread

 private:
  struct Job {
    DeviceOp* op;
    Time not_after;
  };
  void add_thread();
  void work();
  void publish(const Completion& completion);  // with mutex_ held

  const rt::Runtime& clock_;
  const DeviceFile& file_;
  const unsigned max_threads_;
  const Fd ready_;
  std::vector<std::thread> threads_;
  std::size_t outstanding_ = 0;  // submitted and not yet taken

  std::mutex mutex_;  // guards the members below
  std::condition_variable has_work_;
  std::deque<Job> jobs_;
  std::vector<Completion> completions_;
  bool stopping_ = false;
};

}  // namespace etcfs::block
