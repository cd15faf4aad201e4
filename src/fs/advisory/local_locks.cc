#include "fs/advisory/local_locks.h"

#include <algorithm>

#include "rt/rt.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxReleasedFiles = 32'768;

}  // namespace

LockRequest request_of(const AdvisoryLock& lock) {
  return {.kind = lock.flock ? LockRequest::Kind::kFlock : LockRequest::Kind::kPosix,
          .type = lock.exclusive ? LockRequest::Type::kWrite : LockRequest::Type::kRead,
          .start = lock.start,
          .end = lock.end,
          .owner = lock.owner,
          .pid = lock.pid};
}

void LocalLocks::add(Ino ino, const AdvisoryLock& lock) {
  File& file = files_[ino];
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
  if (const auto found = released_.find(ino); found != released_.end())
    found->second.file_deleted = true;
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
  for (const auto& [ino, locks] : released_)
    if (locks.at >= since) out.push_back(locks);
  std::ranges::sort(out, {}, &ReleasedLocks::ino);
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
  if (released_.size() >= kMaxReleasedFiles) {  // forgets the older half
    std::vector<Time> times;
    times.reserve(released_.size());
    for (const auto& [other, locks] : released_) times.push_back(locks.at);
    const auto middle = times.begin() + std::ssize(times) / 2;
    std::nth_element(times.begin(), middle, times.end());
    forgotten_until_ = *middle;
    std::erase_if(released_, [&](const auto& item) { return item.second.at <= *middle; });
  }
  ReleasedLocks& locks = released_[ino];
  locks.ino = ino;
  locks.at = rt::now();
  std::optional<LockRequest>& all = lock.flock ? locks.flock : locks.posix;
  if (!all) all = request_of(lock);
  all->start = std::min(all->start, lock.start);
  all->end = std::max(all->end, lock.end);
  if (lock.exclusive) all->type = LockRequest::Type::kWrite;
}

}  // namespace etcfs::fs
