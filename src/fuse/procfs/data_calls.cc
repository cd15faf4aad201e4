// The members of KernelCache that tell which call has caused a READ, a WRITE or a truncate. The
// kernel sends the same request for different calls, so only the waiting thread shows that.
#include <sys/syscall.h>
#include <sys/uio.h>

#include <algorithm>
#include <fstream>
#include <limits>
#include <string>

#include "fuse/caller_info.h"
#include "fuse/kernel_cache.h"
#include "os/kernel_stack.h"

namespace etcfs::fuse {
namespace {

constexpr std::uint64_t kRwfNoAppend = 0x20;  // Linux 6.9

constexpr long kSynchronousWrites[] = {SYS_write,    SYS_pwrite64,       SYS_writev,
                                       SYS_pwritev,  SYS_pwritev2,       SYS_splice,
                                       SYS_sendfile, SYS_copy_file_range};

bool writes_synchronously(const SystemCall& call) {
  return std::ranges::count(kSynchronousWrites, call.number) > 0;
}

// fdinfo, unlike a stat of the descriptor, sends no request. It has no inode before Linux 5.14.
bool is_another_file(std::int32_t tid, int descriptor, Ino file) {
  std::ifstream info("/proc/" + std::to_string(tid) + "/fdinfo/" + std::to_string(descriptor));
  for (std::string label; info >> label;
       info.ignore(std::numeric_limits<std::streamsize>::max(), '\n'))
    if (std::uint64_t ino = 0; label == "ino:" && info >> ino) return ino != file.v;
  return false;
}

}  // namespace

// A thread that has submitted an asynchronous write may be in its next call already.
KernelCache::Placement KernelCache::placement_of(std::int32_t pid, Ino file, Nanos patience) const {
  const std::optional<SystemCall> call = await_system_call(pid, patience);
  if (!call) return Placement::kByDescriptor;
  if (!writes_synchronously(*call)) return Placement::kHidden;
  const std::uint64_t flags = call->number == SYS_pwritev2 ? call->arguments[5] : 0;
  if (!(flags & (RWF_APPEND | kRwfNoAppend))) return Placement::kByDescriptor;
  if (is_another_file(pid, static_cast<int>(call->arguments[0]), file)) return Placement::kHidden;
  return flags & RWF_APPEND ? Placement::kAtEnd : Placement::kAtOffset;
}

// io_uring can both write and truncate, and 32-bit programs have other numbers.
std::optional<bool> KernelCache::truncates_after_write(std::int32_t pid) const {
  const std::optional<SystemCall> call = await_system_call(pid);
  if (!call) return std::nullopt;
  if (call->number == SYS_ftruncate) return false;
  const os::KernelStack stack = os::KernelStack::of(pid);
  if (!stack.empty()) return stack.writes();
  if (writes_synchronously(*call) || call->number == SYS_io_submit) return true;
  return std::nullopt;
}

// A system call can fault too, on its buffer.
bool KernelCache::is_faulting(std::int32_t pid) const {
  const std::optional<SystemCall> call = await_system_call(pid);
  return call && (call->number == SystemCall::kNone || os::KernelStack::of(pid).faults());
}

}  // namespace etcfs::fuse
