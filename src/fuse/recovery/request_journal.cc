#include "fuse/recovery/request_journal.h"

#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstring>

#include "base/assert.h"
#include "base/log.h"
#include "fuse/notifier.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {
namespace {

// A live upgrade reads this layout. A slot starts with one word: the payload's position plus one,
// or zero. The request follows at kRequestOffset.
constexpr std::size_t kLargestPage = 64 << 10;
constexpr std::size_t kRequestOffset = 64;
constexpr std::size_t kSlotBytes = (1 << 20) + kLargestPage;
constexpr std::size_t kSlotsPerChunk = 16, kChunkBytes = kSlotsPerChunk * kSlotBytes;
static_assert(kRequestOffset + kRequestBufferBytes <= kSlotBytes);
static_assert(kWriteHead == sizeof(fuse_in_header) + sizeof(fuse_write_in));

constexpr std::size_t kMaxResidentSlots = 64;
constexpr std::uint64_t kInterruptBit = 1;  // in the id of an INTERRUPT request

std::atomic_ref<std::uint64_t> payload_word(std::byte* slot) {
  return std::atomic_ref(*reinterpret_cast<std::uint64_t*>(slot));
}

// Answers an INTERRUPT of the request with EAGAIN. The kernel returns ENOENT if it does not wait
// for the request, and EINVAL if it waits and no signal has arrived. Otherwise it delivers the
// INTERRUPT again, which the previous process may have consumed.
bool kernel_awaits_reply(int fuse_fd, std::uint64_t unique) {
  const fuse_out_header probe{sizeof probe, -EAGAIN, unique | kInterruptBit};
  return ::write(fuse_fd, &probe, sizeof probe) >= 0 || errno == EINVAL;
}

}  // namespace

std::byte* RequestJournal::Slot::data() const { return base_ + kRequestOffset; }

const fuse_in_header& RequestJournal::Slot::header() const {
  return *reinterpret_cast<const fuse_in_header*>(data());
}

void RequestJournal::Slot::set_payload_position(std::optional<std::uint64_t> position) const {
  payload_word(base_).store(position ? *position + 1 : 0, std::memory_order_release);
}

RequestJournal::RequestJournal(int file, int fuse_fd)
    : RequestJournal(file,
                     [fuse_fd](std::uint64_t id) { return kernel_awaits_reply(fuse_fd, id); }) {}

RequestJournal::RequestJournal(int file, const AwaitsReply& awaits_reply) : file_(file) {
  struct stat status {};
  ETCFS_ASSERT(::fstat(file_, &status) == 0);
  while (chunks_.size() < static_cast<std::size_t>(status.st_size) / kChunkBytes) map_next_chunk();
  for (const Slot slot : std::exchange(empty_, {})) {
    const fuse_in_header& request = slot.header();
    if (request.unique != 0 && !takes_no_reply(request) && awaits_reply(request.unique)) {
      unanswered_.push_back(slot);
    } else {
      std::memset(slot.data(), 0, sizeof request);
      release(slot);
    }
  }
  std::ranges::sort(unanswered_, {}, [](Slot slot) { return slot.header().unique & ~kResent; });
}

RequestJournal::~RequestJournal() {
  for (std::byte* chunk : chunks_) ::munmap(chunk, kChunkBytes);
}

void RequestJournal::map_next_chunk() {
  void* chunk = ::mmap(nullptr, kChunkBytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_NORESERVE,
                       file_, static_cast<off_t>(chunks_.size() * kChunkBytes));
  ETCFS_ASSERT(chunk != MAP_FAILED);
  chunks_.push_back(static_cast<std::byte*>(chunk));
  for (std::size_t i = kSlotsPerChunk; i-- > 0;)
    empty_.push_back(Slot(chunks_.back() + i * kSlotBytes));
}

void RequestJournal::recover_payloads(std::span<const std::byte> buffers) {
  for (const Slot slot : unanswered_) {
    const std::uint64_t word = payload_word(slot.base_).load();
    if (word != 0 && slot.header().len > kWriteHead) {
      const std::size_t position = word - 1, bytes = slot.header().len - kWriteHead;
      ETCFS_ASSERT(bytes <= kMaxTransfer && position + bytes <= buffers.size());
      std::memcpy(slot.data() + kWriteHead, buffers.data() + position, bytes);
    }
    slot.set_payload_position(std::nullopt);
  }
}

RequestJournal::Slot RequestJournal::acquire() {
  std::vector<Slot>& free = resident_.empty() ? empty_ : resident_;
  if (free.empty()) {
    ETCFS_ASSERT(::ftruncate(file_, static_cast<off_t>((chunks_.size() + 1) * kChunkBytes)) == 0);
    map_next_chunk();
  }
  const Slot slot = free.back();
  free.pop_back();
  return slot;
}

void RequestJournal::release(Slot slot) {
  if (resident_.size() < kMaxResidentSlots) return resident_.push_back(slot);
  ::madvise(slot.base_, kSlotBytes, MADV_REMOVE);
  empty_.push_back(slot);
}

void requeue_unjournaled_requests(int fuse_fd) {
  if (const int error = notify_resend(fuse_fd); error != 0)
    ETCFS_LOG_WARN(
        "the kernel cannot resend requests: calls that release 0.1 was serving will hang",
        log::field("errno", error));
}

}  // namespace etcfs::fuse
