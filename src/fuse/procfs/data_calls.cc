// The members of KernelCache that tell which call has caused a READ, a WRITE or a truncate. The
// kernel sends the same request for different calls, so only the waiting thread shows that.
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>

#include <algorithm>
#include <bit>
#include <fstream>
#include <limits>
#include <string>
#include <vector>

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

// The kernel waits for an asynchronous write that extends the file (fuse_direct_IO).
bool is_within_cached_size(std::int32_t tid, int descriptor, std::uint64_t end) {
  const std::string path = "/proc/" + std::to_string(tid) + "/fd/" + std::to_string(descriptor);
  struct statx cached {};
  return ::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC, STATX_SIZE, &cached) == 0 &&
         end <= cached.stx_size;
}

// True only if the vectored call fits into one request, and has other bytes. Blocks the thread.
bool writes_other_bytes(std::int32_t tid, const SystemCall& call,
                        const std::vector<std::byte>& sent) {
  constexpr std::size_t kMaxPieces = 64, kMaxBytes = 512 * kKiB;  // 256 pages at most
  const auto read = [tid](std::span<std::byte> into, std::span<const iovec> from) {
    const iovec local{into.data(), into.size()};
    return ::process_vm_readv(tid, &local, 1, from.data(), from.size(), 0) == std::ssize(into);
  };
  if (call.arguments[2] > kMaxPieces) return false;
  std::vector<iovec> pieces(call.arguments[2]);
  const iovec list{std::bit_cast<void*>(call.arguments[1]), std::span(pieces).size_bytes()};
  if (!read(std::as_writable_bytes(std::span(pieces)), {&list, 1})) return false;
  std::size_t total = 0;
  for (const iovec& piece : pieces) total += std::min(piece.iov_len, kMaxBytes + 1);
  if (total > kMaxBytes) return false;
  std::vector<std::byte> bytes(total);
  return read(bytes, pieces) && bytes != sent;
}

}  // namespace

// A thread that has submitted an asynchronous write may be in its next call already.
KernelCache::Placement KernelCache::placement_of(std::int32_t pid, const SentWrite& write) {
  constexpr Nanos kReadTimeout = 1s;
  const std::optional<SystemCall> call = await_system_call(pid);
  if (!call) return Placement::kByDescriptor;
  if (!writes_synchronously(*call)) return Placement::kHidden;
  const std::uint64_t flags = call->number == SYS_pwritev2 ? call->arguments[5] : 0;
  if (!(flags & (RWF_APPEND | kRwfNoAppend))) return Placement::kByDescriptor;
  const auto descriptor = static_cast<int>(call->arguments[0]);
  if (is_another_file(pid, descriptor, write.file)) return Placement::kHidden;
  if (write.may_be_asynchronous &&
      is_within_cached_size(pid, descriptor, write.offset + write.data.size()) &&
      buffer_readers_.call(
          kReadTimeout,
          [pid, call = *call, sent = std::vector(write.data.begin(), write.data.end())] {
            return writes_other_bytes(pid, call, sent);
          }))
    return Placement::kHidden;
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
