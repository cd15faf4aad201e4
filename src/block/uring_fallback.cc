#include "block/uring_fallback.h"

#include <fcntl.h>
#include <liburing.h>
#include <linux/fs.h>
#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>

#include <algorithm>
#include <cerrno>
#include <system_error>

#include "base/assert.h"
#include "base/resources.h"

namespace etcfs::block {
namespace {

int discard(const DeviceFile& file, std::uint64_t offset, std::uint64_t length) {
  if (file.block_device) {
    const std::uint64_t range[] = {offset, length};
    const int result = ::ioctl(file.fd.get(), BLKDISCARD, range);
    if (result == 0 || errno != EOPNOTSUPP) return result;
  }
  // On a block device this is a write-zeroes command, which may also free the space.
  return ::fallocate(file.fd.get(), FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                     static_cast<off_t>(offset), static_cast<off_t>(length));
}

// qemu-user lacks pwritev2. The C library reports that as EOPNOTSUPP, like an error of the device,
// after which it may be too late for a second write.
ssize_t write_durably(int fd, const iovec* pieces, int count, off_t offset) {
  ssize_t written = ::syscall(SYS_pwritev2, fd, pieces, long{count}, offset, 0L, RWF_DSYNC);
  if (written >= 0 || errno != ENOSYS) return written;
  written = ::pwritev(fd, pieces, count, offset);
  return written < 0 || ::fdatasync(fd) < 0 ? -1 : written;
}

int execute(const DeviceFile& file, const DeviceOp& op) {
  const int fd = file.fd.get(), count = static_cast<int>(op.count);
  const auto offset = static_cast<off_t>(op.offset);
  ssize_t result = 0;
  switch (op.opcode) {
    case IORING_OP_READV:
      result = ::preadv2(fd, op.pieces, count, offset, 0);
      break;
    case IORING_OP_WRITEV:
      result = op.durable ? write_durably(fd, op.pieces, count, offset)
                          : ::pwritev2(fd, op.pieces, count, offset, 0);
      break;
    case IORING_OP_FSYNC:
      result = ::fdatasync(fd);
      break;
    default:
      ETCFS_ASSERT(op.opcode == IORING_OP_FALLOCATE);
      result = discard(file, op.offset, op.length);
  }
  return result < 0 ? -errno : static_cast<int>(result);
}

}  // namespace

// ThreadSanitizer would take close() for closing the descriptor of all threads.
void close_in_thread(int fd) { ::syscall(SYS_close, fd); }

// A worker that waits for a hung device outlives its process. With the process's descriptor table
// it would keep /dev/fuse open, and hide the death from the supervisor and the mount's users.
// Returns whether the thread now has its own table.
bool keep_only_descriptors(int a, int b) {
  const int last = std::max({a, b, STDERR_FILENO});
  if (::close_range(static_cast<unsigned>(last) + 1, ~0u, CLOSE_RANGE_UNSHARE) != 0) return false;
  for (int fd = STDERR_FILENO + 1; fd < last; fd++)
    if (fd != a && fd != b) close_in_thread(fd);
  return true;
}

int set_up_ring(io_uring& ring, unsigned depth) {
  // Completions are run when this thread enters the kernel anyway, rather than interrupting it.
  int result = ::io_uring_queue_init(depth, &ring, IORING_SETUP_COOP_TASKRUN);
  if (result == -EINVAL) result = ::io_uring_queue_init(depth, &ring, 0);
  if (result < 0) return -result;
  // A seccomp filter can allow io_uring_setup and forbid io_uring_enter.
  ::io_uring_prep_nop(::io_uring_get_sqe(&ring));
  io_uring_cqe* completion = nullptr;
  result = ::io_uring_submit(&ring);
  if (result >= 0) result = ::io_uring_wait_cqe(&ring, &completion);
  if (result < 0) {
    ::io_uring_queue_exit(&ring);
    return -result;
  }
  ::io_uring_cqe_seen(&ring, completion);
  return 0;
}

IoThreads::IoThreads(const rt::Runtime& clock, const DeviceFile& file, unsigned max_threads)
    : clock_(clock),
      file_(file),
      max_threads_(max_threads),
      ready_(::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {
  if (ready_.get() < 0) out_of_resources("open enough files", errno);
}

IoThreads::~IoThreads() {
  ETCFS_ASSERT(outstanding_ == 0);
  {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
  }
  has_work_.notify_all();
  for (std::thread& thread : threads_) thread.join();
}

void IoThreads::add_thread() {
  try {
    threads_.emplace_back([this] { work(); });
  } catch (const std::system_error&) {
    // The process is at its task limit. The existing threads take the job.
  }
}

void IoThreads::submit(DeviceOp& op, Time not_after) {
  if (++outstanding_ > threads_.size() && threads_.size() < max_threads_) add_thread();
  {
    const std::lock_guard lock(mutex_);
    if (threads_.empty()) return publish({.op = &op, .result = -ENOMEM});
    jobs_.push_back({&op, not_after});
  }
  has_work_.notify_one();
}

void IoThreads::work() {
  ::pthread_setname_np(::pthread_self(), "device-io");
  const bool own_table = keep_only_descriptors(file_.fd.get(), ready_.get());
  std::unique_lock lock(mutex_);
  for (;;) {
    has_work_.wait(lock, [this] { return stopping_ || !jobs_.empty(); });
    if (stopping_) break;
    const Job job = jobs_.front();
    jobs_.pop_front();
    lock.unlock();
    const bool late = clock_.now() >= job.not_after;
    const int result = late ? 0 : execute(file_, *job.op);
    lock.lock();
    publish({job.op, result, late});
  }
  // join() returns before the kernel closes a thread's files, which would delay the lock's release.
  if (own_table) close_in_thread(file_.fd.get());
}

void IoThreads::publish(const Completion& completion) {
  if (completions_.empty()) ETCFS_ASSERT(::eventfd_write(ready_.get(), 1) == 0);
  completions_.push_back(completion);
}

std::vector<IoThreads::Completion> IoThreads::take_completions() {
  if (outstanding_ == 0) return {};
  const std::lock_guard lock(mutex_);
  if (completions_.empty()) return {};
  eventfd_t count = 0;
  ETCFS_ASSERT(::eventfd_read(ready_.get(), &count) == 0);
  outstanding_ -= completions_.size();
  return std::exchange(completions_, {});
}

void IoThreads::wait_for_completion() const {
  pollfd ready{ready_.get(), POLLIN, 0};
  while (::poll(&ready, 1, -1) < 0) ETCFS_ASSERT(errno == EINTR);
}

}  // namespace etcfs::block
