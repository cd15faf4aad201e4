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
#include <string_view>
#include <vector>

#include "fuse/caller_info.h"
#include "fuse/kernel_cache.h"
#include "fuse/procfs/mappings.h"
#include "os/kernel_stack.h"

namespace etcfs::fuse {
namespace {

constexpr std::uint64_t kRwfNoAppend = 0x20;  // Linux 6.9
constexpr Nanos kBufferTimeout = 1s;

constexpr long kSynchronousReads[] = {SYS_read, SYS_pread64, SYS_readv, SYS_preadv, SYS_preadv2};
constexpr long kSynchronousWrites[] = {SYS_write,    SYS_pwrite64,       SYS_writev,
                                       SYS_pwritev,  SYS_pwritev2,       SYS_splice,
                                       SYS_sendfile, SYS_copy_file_range};

bool writes_synchronously(const SystemCall& call) {
  return std::ranges::count(kSynchronousWrites, call.number) > 0;
}

// fdinfo, unlike a stat of the descriptor, sends no request.
std::optional<std::uint64_t> descriptor_field(std::int32_t tid, int descriptor,
                                              std::string_view name) {
  std::ifstream info("/proc/" + std::to_string(tid) + "/fdinfo/" + std::to_string(descriptor));
  for (std::string label; info >> label;
       info.ignore(std::numeric_limits<std::streamsize>::max(), '\n'))
    if (std::uint64_t value = 0; label == name && info >> value) return value;
  return std::nullopt;
}

// fdinfo has no inode before Linux 5.14.
bool is_another_file(std::int32_t tid, int descriptor, Ino file) {
  return descriptor_field(tid, descriptor, "ino:").value_or(file.v) != file.v;
}

// Blocks the thread, as do the functions that call it.
bool read_memory(std::int32_t tid, std::span<std::byte> into, std::span<const iovec> from) {
  const iovec local{into.data(), into.size()};
  return ::process_vm_readv(tid, &local, 1, from.data(), from.size(), 0) == std::ssize(into);
}

// The buffers of a vectored call. Empty if they cannot be read.
std::vector<iovec> vector_of(std::int32_t tid, const SystemCall& call) {
  std::vector<iovec> pieces(std::min<std::uint64_t>(call.arguments[2], UIO_MAXIOV));
  const iovec list{std::bit_cast<void*>(call.arguments[1]), std::span(pieces).size_bytes()};
  if (!read_memory(tid, std::as_writable_bytes(std::span(pieces)), {&list, 1})) pieces.clear();
  return pieces;
}

// The kernel waits for an asynchronous write that extends the file (fuse_direct_IO).
bool is_within_cached_size(std::int32_t tid, int descriptor, std::uint64_t end) {
  const std::string path = "/proc/" + std::to_string(tid) + "/fd/" + std::to_string(descriptor);
  struct statx cached {};
  return ::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC, STATX_SIZE, &cached) == 0 &&
         end <= cached.stx_size;
}

// True only if the vectored call fits into one request, and has other bytes. RLIMIT_FSIZE can
// shorten that request.
bool writes_other_bytes(std::int32_t tid, const SystemCall& call,
                        const std::vector<std::byte>& sent) {
  constexpr std::size_t kMaxPieces = 64, kMaxBytes = 512 * kKiB;  // 256 pages at most
  if (call.arguments[2] > kMaxPieces) return false;
  const std::vector<iovec> pieces = vector_of(tid, call);
  std::size_t total = 0;
  for (const iovec& piece : pieces) total += std::min(piece.iov_len, kMaxBytes + 1);
  if (pieces.empty() || total > kMaxBytes) return false;
  std::vector<std::byte> bytes(total);
  return read_memory(tid, bytes, pieces) && std::ranges::mismatch(sent, bytes).in1 != sent.end();
}

// A descriptor's position changes only at the end of the call.
KernelCache::ReadBuffer find_buffer(std::int32_t tid, const SystemCall& call,
                                    const std::vector<SharedMapping>& mappings,
                                    const KernelCache::SentRead& read) {
  const auto descriptor = static_cast<int>(call.arguments[0]);
  if (is_another_file(tid, descriptor, read.file)) return {};
  const bool plain = call.number == SYS_read || call.number == SYS_pread64;
  const bool at_position =
      call.number == SYS_read || call.number == SYS_readv || call.arguments[3] == UINT64_MAX;
  std::uint64_t at =
      at_position ? descriptor_field(tid, descriptor, "pos:").value_or(0) : call.arguments[3];
  KernelCache::ReadBuffer buffer;
  for (const iovec& piece :
       plain ? std::vector<iovec>{{std::bit_cast<void*>(call.arguments[1]), call.arguments[2]}}
             : vector_of(tid, call)) {
    const auto begin = std::bit_cast<std::uint64_t>(piece.iov_base);
    const auto address_of = [&](std::uint64_t offset) {
      return begin + std::clamp<std::uint64_t>(offset, at, at + piece.iov_len) - at;
    };
    for (const SharedMapping& mapping : mappings) {
      if (mapping.end <= begin || begin + piece.iov_len <= mapping.begin) continue;
      buffer.files.push_back(mapping.file);
      buffer.lacks_pages |= lacks_pages(tid, std::max(mapping.begin, address_of(read.offset)),
                                        std::min(mapping.end, address_of(read.offset + read.size)));
    }
    at += piece.iov_len;
  }
  return buffer;
}

}  // namespace

// A thread that has submitted an asynchronous write may be in its next call already.
KernelCache::Placement KernelCache::placement_of(std::int32_t pid, const SentWrite& write) {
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
          kBufferTimeout,
          [pid, call = *call, sent = std::vector(write.data.begin(), write.data.end())] {
            return writes_other_bytes(pid, call, sent);
          }))
    return Placement::kHidden;
  return flags & RWF_APPEND ? Placement::kAtEnd : Placement::kAtOffset;
}

// The mappings come first, because the caller of an asynchronous read may never sleep.
std::optional<KernelCache::ReadBuffer> KernelCache::buffer_of(std::int32_t pid,
                                                              const SentRead& read) {
  if (pid <= 0) return ReadBuffer{};
  const auto mappings = buffer_readers_.call(kBufferTimeout, [pid, device = mount().device] {
    return std::optional(writable_mappings(device, pid));
  });
  if (!mappings) return std::nullopt;
  const std::optional<SystemCall> call = mappings->empty() ? std::nullopt : await_system_call(pid);
  if (!call || std::ranges::count(kSynchronousReads, call->number) == 0) return ReadBuffer{};
  return buffer_readers_.call(kBufferTimeout, [pid, call = *call, mappings = *mappings, read] {
    return std::optional(find_buffer(pid, call, mappings, read));
  });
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
