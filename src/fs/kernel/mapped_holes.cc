#include "fs/kernel/mapped_holes.h"

#include <algorithm>
#include <utility>

#include "fs/file/buffer/hole_reservations.h"

namespace etcfs::fs {
namespace {

// The kernel can delay an invalidation until another request, such as a truncate, has its reply.
constexpr Nanos kEvictionTimeout = 5s;
constexpr Nanos kRefusalLifetime = 5ms;
constexpr unsigned kRestartedFault = 8;  // refusals in a row; one fault sends two or three READs

bool means_no_room(Reason reason) {
  return reason == Reason::kNoSpace || reason == Reason::kQuota || reason == Reason::kMetadataFull;
}

}  // namespace

MappedHoles::MappedHoles(const Deps& deps) : d_(deps) {
  d_.io.holes().on_shortage([this] {
    for (const Ino file : d_.io.holes().files())
      if (is_running() && d_.io.holes().reserved(file) > 0) start_eviction(file);
  });
}

bool MappedHoles::admit(const InodeRef& file, std::uint64_t from, std::uint64_t to,
                        bool without_room) {
  if (stopped_ || !d_.opens.may_be_mapped_writable(file->ino)) return true;
  const Holes holes = HoleReservations::find(file, from, to);
  if (holes.blocks == 0) return true;
  const bool counted = d_.io.holes().are_cached(file->ino);
  if (!d_.io.holes().reserve_at_once(file, holes.blocks) && !without_room) return false;
  if (!counted) d_.kernel.invalidate_attributes(file->ino);  // st_blocks
  add(file, holes);
  return true;
}

void MappedHoles::add(const InodeRef& file, const Holes& holes) {
  d_.io.holes().add(file, holes);
  refill(file);
}

// Without the exclusive lock, the pages are about to be invalidated.
Result<void> MappedHoles::reserve_pinned(const InodeRef& file, std::uint64_t more) {
  if (d_.cache.file_lock(file->ino) != LockMode::kExclusive) return {};
  const Pin pin(d_.cache, file);
  const Result<void> reserved = d_.io.holes().reserve(file, more);
  if (stopped_ || !d_.opens.may_be_mapped_writable(file->ino)) forget(file->ino);
  return reserved;
}

// A signal during the wait restarts the fault. With frequent signals, SIGBUS would never arrive if
// each attempt searched for room again.
Result<void> MappedHoles::reserve(const InodeRef& file, std::uint64_t from, std::uint64_t to,
                                  std::int32_t thread) {
  if (d_.cache.find_file(file->ino) != file) return {};  // the lock was released meanwhile
  std::erase_if(refusals_, [](const auto& entry) { return entry.second.expires <= rt::now(); });
  const auto found = refusals_.find(thread);
  const Refusal last =
      found != refusals_.end() && found->second.file == file->ino ? found->second : Refusal{};
  if (last.in_a_row >= kRestartedFault) return last.reason;
  const Result<void> reserved = reserve_pinned(file, HoleReservations::find(file, from, to).blocks);
  if (reserved || !means_no_room(reserved.error())) return {};
  refusals_[thread] = {file->ino, reserved.error(), last.in_a_row + 1,
                       rt::now() + kRefusalLifetime};
  return reserved;
}

void MappedHoles::refill(const InodeRef& file) {
  if (!is_running() || !d_.io.holes().is_short(file->ino) ||
      d_.io.holes().reserve_at_once(file, 0) || !refilling_.insert(file->ino).second)
    return;
  d_.lifecycle.spawn([this, ino = file->ino] {
    while (is_running() && d_.io.holes().is_short(ino)) {
      const InodeRef current = d_.cache.find_file(ino);
      const bool may_reserve = current && !d_.io.holes().in_shortage();
      if (!may_reserve || !reserve_pinned(current, 0) || d_.io.holes().is_short(ino)) evict(ino);
    }
    refilling_.erase(ino);
    evicted_.notify_all();
  });
}

// The kernel writes the dirty pages back first, and they use the reservation.
void MappedHoles::start_eviction(Ino file) {
  if (!evicting_.insert(file).second) return;
  d_.lifecycle.spawn([this, file] {
    const Holes holes = d_.io.holes().begin_eviction(file);
    if (holes.blocks > 0)
      d_.pages.invalidate_touched(file, holes.first << kBlockShift,
                                  (holes.end - holes.first) << kBlockShift);
    d_.io.holes().end_eviction(file);
    evicting_.erase(file);
    evicted_.notify_all();
  });
}

bool MappedHoles::evict(Ino file) {
  if (!is_running() || (!are_cached(file) && d_.io.holes().reserved(file) == 0)) return false;
  start_eviction(file);
  return evicted_.wait_until(rt::now() + kEvictionTimeout,
                             [&] { return !evicting_.contains(file); });
}

void MappedHoles::note_mappable(Ino ino) {
  const InodeRef file = d_.cache.find_file(ino);
  if (stopped_ || !file || !file->is_regular() || !d_.copies.may_have_pages(*file)) return;
  const std::uint64_t end = blocks_of(file->size());
  std::uint64_t holes = end - std::min(end, d_.io.blocks512(*file) / (kBlockBytes / 512));
  if (!d_.copies.is_inherited(ino))
    holes = std::min(holes, blocks_of(KernelCopies::cached_bytes(*file)));
  if (holes == 0) return;
  d_.kernel.invalidate_attributes(ino);
  add(file, {0, end, holes});
}

// The caller has yet to put the file into the cache.
void MappedHoles::note_inherited(Ino file) {
  if (!is_running() || !d_.opens.may_be_mapped_writable(file)) return;
  d_.lifecycle.spawn([this, file] {
    if (d_.opens.may_be_mapped_writable(file)) note_mappable(file);
  });
}

void MappedHoles::await_room(Ino file) {
  evicted_.wait_until(rt::now() + kEvictionTimeout,
                      [&] { return !refilling_.contains(file) || !is_running(); });
}

bool MappedHoles::are_cached(Ino file) const { return d_.io.holes().are_cached(file); }

void MappedHoles::forget(Ino file) { d_.io.holes().forget(file); }

void MappedHoles::stop() {
  stopped_ = true;
  for (const Ino file : d_.io.holes().files()) forget(file);
}

}  // namespace etcfs::fs
