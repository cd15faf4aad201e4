#include "fs/advisory/local_locks.h"

#include <algorithm>

#include "rt/rt.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxReleased = 32'768;
constexpr Nanos kInUseAfterRelease = 60s;

}  // namespace

LockRequest request_of(const AdvisoryLock& lock) {
  return {.kind = lock.flock ? LockRequest::Kind::kFlock : LockRequest::Kind::kPosix,
          .type = lock.exclusive ? LockRequest::Type::kWrite : LockRequest::Type::kRead,
          .start = lock.start,
          .end = lock.end,
          .owner = lock.owner,
          .pid = lock.pid};
}

void LocalLocks::add(Ino ino, const AdvisoryLock& lock, const LockOrigin& origin) {
  File& file = files_[ino];
  LockOrigin& known = origins_.try_emplace({ino, lock.owner}, origin).first->second;
  // The kernel has reused the owner id of a descriptor whose RELEASE has yet to come. The pids show
  // that, whereas the takers may still be unidentified. A lock from before a reload has no pid.
  const bool other_handle = origin.handle != 0 && known.pid != 0 && origin.handle != known.handle;
  if (other_handle && origin.pid != known.pid) {
    for (const AdvisoryLock& held : file.list.held)
      if (held.owner == lock.owner) note_released(ino, held);
    known = {origin.handle, origin.taker, origin.opener, known.since, origin.pid};
  }
  // Within one process, a reused id looks like a POSIX lock through a second descriptor.
  if (other_handle) known.handle = origin.handle;
  if (take(file.list, lock)) {  // a downgrade releases the exclusive lock
    AdvisoryLock exclusive = lock;
    exclusive.exclusive = true;
    note_released(ino, exclusive);
  }
  journal(ino, file);
}

void LocalLocks::remove(Ino ino, const AdvisoryLock& range) {
  const auto found = files_.find(ino);
  if (found == files_.end()) return;
  File& file = found->second;
  for (AdvisoryLock part : file.list.held) {
    part.start = std::max(part.start, range.start);
    part.end = std::min(part.end, range.end);
    if (same_owner(part, range) && part.start <= part.end) note_released(ino, part);
  }
  if (!drop(file.list, range)) return;
  journal(ino, file);
  if (std::ranges::count(file.list.held, range.owner, &AdvisoryLock::owner) == 0)
    origins_.erase({ino, range.owner});
  if (file.list.empty()) files_.erase(found);
}

void LocalLocks::begin_conversion(Ino ino, const AdvisoryLock& lock) {
  const auto found = lock.flock ? files_.find(ino) : files_.end();
  const auto other_mode = [&](const AdvisoryLock& held) {
    return same_owner(held, lock) && held.exclusive != lock.exclusive;
  };
  if (found != files_.end() && std::ranges::any_of(found->second.list.held, other_mode))
    remove(ino, lock);
}

void LocalLocks::note_deleted(Ino ino) {
  for (auto it = released_.lower_bound({ino, 0, false, false, ProcessId{}, ProcessId{}});
       it != released_.end() && it->second.ino == ino; ++it)
    it->second.file_deleted = true;
}

bool LocalLocks::in_use() const {
  return count_ > 0 || (last_release_ && rt::now() < *last_release_ + kInUseAfterRelease);
}

std::vector<LegacyLock> LocalLocks::held() const {
  std::vector<LegacyLock> out;
  for (const auto& [ino, file] : files_)
    for (const AdvisoryLock& lock : file.list.held) out.push_back({ino, request_of(lock)});
  return out;
}

std::optional<std::vector<ReleasedLocks>> LocalLocks::released(Time since) const {
  if (forgotten_until_ && *forgotten_until_ >= since) return std::nullopt;
  std::vector<ReleasedLocks> out;
  for (const auto& [key, locks] : released_)
    if (locks.at >= since) out.push_back(locks);
  return out;
}

std::int64_t LocalLocks::count(Family family) const {
  std::int64_t locks = 0;
  for (auto it = files_.lower_bound(Ino(family, 0));
       it != files_.end() && it->first.family() == family; ++it)
    locks += std::ssize(it->second.list.held);
  return locks;
}

std::int64_t LocalLocks::growth(Ino ino, const AdvisoryLock& lock, bool removes) const {
  const auto found = files_.find(ino);
  if (found == files_.end()) return removes ? 0 : 1;
  AdvisoryLocks after = found->second.list;
  removes ? drop(after, lock) : take(after, lock);
  return std::ssize(after.held) - std::ssize(found->second.list.held);
}

void LocalLocks::journal(Ino ino, File& file) {
  count_ += std::ssize(file.list.held) - std::ssize(file.kept);
  file.kept.resize(file.list.held.size());
  if (!memory_) return;
  for (std::size_t i = 0; i < file.kept.size(); ++i)
    file.kept[i].put(memory_, MemoryFile::Table::kLocks,
                     record_of(LegacyLock{ino, request_of(file.list.held[i])}));
}

void LocalLocks::note_released(Ino ino, const AdvisoryLock& lock) {
  if (released_.size() >= kMaxReleased) {  // forgets the older half
    std::vector<Time> times;
    times.reserve(released_.size());
    for (const auto& [other, locks] : released_) times.push_back(locks.at);
    const auto middle = times.begin() + std::ssize(times) / 2;
    std::nth_element(times.begin(), middle, times.end());
    forgotten_until_ = *middle;
    std::erase_if(released_, [&](const auto& item) { return item.second.at <= *middle; });
  }
  const LockOrigin& origin = origins_.at({ino, lock.owner});
  const auto [place, is_new] = released_.try_emplace(
      {ino, lock.owner, lock.flock, lock.exclusive, id_of(origin.taker), id_of(origin.opener)});
  ReleasedLocks& locks = place->second;
  if (is_new) locks = {.ino = ino, .lock = request_of(lock), .origin = origin};
  // Two unidentified processes may differ, whatever is learned about the first one later.
  if (!is_identified(origin.taker) && locks.origin.taker != origin.taker) locks.origin.taker = {};
  if (!is_identified(origin.opener) && locks.origin.opener != origin.opener)
    locks.origin.opener = {};
  locks.origin.handle = origin.handle;
  last_release_ = locks.at = rt::now();
  locks.lock.start = std::min(locks.lock.start, lock.start);
  locks.lock.end = std::max(locks.lock.end, lock.end);
}

}  // namespace etcfs::fs
