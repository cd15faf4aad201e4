#include "fuse/init.h"

#include <algorithm>
#include <cstring>

namespace etcfs::fuse {
namespace {

// Fixed, so that a mount behaves the same with any kernel headers. All arguments have had their
// present layout since the oldest version.
constexpr std::uint32_t kMajor = 7, kMinor = 38, kOldestMinor = 23;

// Without killpriv v2 the kernel asks for security.capability before every write(2).
//
// Left out on purpose: automatic invalidation, because only notifications drop pages; the
// writeback cache; the old killpriv; and opens without a handle, since the daemon counts opens.
constexpr std::uint64_t kWanted =
    FUSE_ASYNC_READ | FUSE_POSIX_LOCKS | FUSE_FLOCK_LOCKS | FUSE_ATOMIC_O_TRUNC | FUSE_BIG_WRITES |
    FUSE_PARALLEL_DIROPS | FUSE_HANDLE_KILLPRIV_V2 | FUSE_CACHE_SYMLINKS | FUSE_ASYNC_DIO |
    FUSE_MAX_PAGES | FUSE_INIT_EXT | FUSE_HAS_EXPIRE_ONLY | kInitDirectIoAllowMmap |
    FUSE_POSIX_ACL | FUSE_DONT_MASK | FUSE_HAS_IOCTL_DIR | FUSE_EXPORT_SUPPORT;

}  // namespace

std::uint64_t init_flags(const fuse_init_in& in) {
  std::uint64_t flags = in.flags;
  if (flags & FUSE_INIT_EXT) flags |= static_cast<std::uint64_t>(in.flags2) << 32;
  return flags;
}

KernelFeatures features_of(const fuse_init_in& in) {
  const std::uint64_t offered = init_flags(in);
  KernelFeatures kernel;
  kernel.minor = in.minor;
  kernel.expire_entries = (offered & FUSE_HAS_EXPIRE_ONLY) != 0;
  kernel.killpriv_v2 = (offered & FUSE_HANDLE_KILLPRIV_V2) != 0;
  kernel.maps_direct = (offered & kInitDirectIoAllowMmap) != 0;
  return kernel;
}

std::optional<fuse_init_out> init_reply(const fuse_init_in& in, const SessionOptions& options) {
  if (in.major != kMajor || in.minor < kOldestMinor) return std::nullopt;
  std::uint64_t flags = kWanted;
  // On fuseblk, older kernels send RELEASE synchronously from the thread that drops the last
  // reference. After an AIO on a closed descriptor that is our own thread, which would wait for
  // itself.
  if (!options.asynchronous_release) flags &= ~std::uint64_t{FUSE_ASYNC_DIO};
  if (options.local_locks) flags &= ~std::uint64_t{FUSE_POSIX_LOCKS | FUSE_FLOCK_LOCKS};
  switch (options.readdirplus) {
    case ReaddirPlus::kAlways:
      flags |= FUSE_DO_READDIRPLUS;
      break;
    case ReaddirPlus::kAuto:
      flags |= FUSE_DO_READDIRPLUS | FUSE_READDIRPLUS_AUTO;
      break;
    case ReaddirPlus::kNever:
      break;
  }
  flags &= init_flags(in) | FUSE_BIG_WRITES;
  fuse_init_out out{};
  out.major = kMajor;
  out.minor = kMinor;
  out.max_readahead = in.max_readahead;
  out.flags = static_cast<std::uint32_t>(flags);
  out.flags2 = static_cast<std::uint32_t>(flags >> 32);
  out.max_write = kMaxTransfer;
  if (flags & FUSE_MAX_PAGES)
    out.max_pages = static_cast<std::uint16_t>(kMaxTransfer / options.page_bytes);
  out.max_background = static_cast<std::uint16_t>(options.max_background);
  out.congestion_threshold = static_cast<std::uint16_t>(options.max_background * 3 / 4);
  out.time_gran = 1;
  return out;
}

void keep_init(MemoryFile& memory, const std::byte* request, std::size_t bytes) {
  if (bytes > (MemoryFile::kInitEnd - MemoryFile::kInit) * sizeof(std::uint64_t)) return;
  for (std::size_t at = 0; at < bytes; at += sizeof(std::uint64_t)) {
    std::uint64_t word = 0;
    std::memcpy(&word, request + at, std::min(sizeof word, bytes - at));
    memory.set(MemoryFile::kInit + at / sizeof word, word);
  }
  memory.set(MemoryFile::kInitBytes, bytes);
}

}  // namespace etcfs::fuse
