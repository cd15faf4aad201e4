#include "fs/data/descriptor_locks.h"

#include <utility>

namespace etcfs::fs {
namespace {

// Beyond this number, a closed descriptor's ranges stay until the owner's last RELEASE.
constexpr std::size_t kMaxEarlierLocks = 64;

}  // namespace

// An open file has one handle, so another handle with the owner of a flock is closed. A range's
// owner may instead be a process with two descriptors.
void DescriptorLocks::begin_request(Ino ino, Handle handle, const LockRequest& request) {
  const Owner owner{ino, request.owner};
  await_release(owner);
  while (request.kind == LockRequest::Kind::kFlock) {
    const std::vector<Handle> closed = opens_.other_lock_handles(ino, owner.id, handle, 1);
    if (closed.empty()) break;
    release_owner(owner, closed.front());
  }
  assign(ino, handle, request);
}

void DescriptorLocks::assign(Ino ino, Handle handle, const LockRequest& request) {
  const Owner owner{ino, request.owner};
  if (opens_.add_lock_owner(handle, owner.id)) note_earlier(owner, handle);
  const auto found = earlier_.find(owner);
  if (found == earlier_.end()) return;
  AdvisoryLocks& locks = found->second.locks;
  AdvisoryLock range = locks.held.front();
  range.flock = request.kind == LockRequest::Kind::kFlock;
  range.start = request.start;
  range.end = request.end;
  drop(locks, range);
  if (found->second.handle == handle || locks.empty() || locks.held.size() > kMaxEarlierLocks)
    earlier_.erase(found);
}

void DescriptorLocks::note_earlier(const Owner& owner, Handle handle) {
  const std::vector<Handle> others = opens_.other_lock_handles(owner.ino, owner.id, handle, 2);
  if (others.size() != 1) return;
  Earlier earlier{.handle = others.front()};
  for (const AdvisoryLock& lock : advisory_.local().held(owner.ino))
    if (lock.owner == owner.id) earlier.locks.held.push_back(lock);
  if (!earlier.locks.empty()) earlier_[owner] = std::move(earlier);
}

AdvisoryLocks DescriptorLocks::take_earlier(const Owner& owner, Handle handle) {
  const auto found = earlier_.find(owner);
  if (found == earlier_.end() || found->second.handle != handle) return {};
  return std::move(earlier_.extract(found).mapped().locks);
}

void DescriptorLocks::flush(Ino ino, Handle handle, std::uint64_t owner) {
  opens_.remove_lock_owner(handle, owner);
  take_earlier({ino, owner}, handle);
  advisory_.drop_owner(ino, LockRequest::Kind::kPosix, owner);
}

// FLUSH has removed the processes. The remaining owners have flock or OFD locks, or a POSIX lock
// that was granted after the close.
void DescriptorLocks::release(Ino ino, Handle handle, std::uint64_t flock_owner) {
  std::set<std::uint64_t> ids;
  if (flock_owner) ids.insert(flock_owner);
  if (const OpenFile* file = opens_.file(handle))
    for (const auto& [id, record] : file->lock_owners) ids.insert(id);
  for (const std::uint64_t id : ids) release_owner({ino, id}, handle);
}

// An unlock is repeated when the list moves, so a later request could overtake it.
void DescriptorLocks::release_owner(const Owner& owner, Handle handle) {
  await_release(owner);
  releasing_.insert(owner);
  struct Done {  // also when this fiber is unwound
    DescriptorLocks& self;
    const Owner& owner;
    ~Done() {
      self.releasing_.erase(owner);
      self.released_.notify_all();
    }
  } const done{*this, owner};
  const AdvisoryLocks earlier = take_earlier(owner, handle);
  if (opens_.other_lock_handles(owner.ino, owner.id, handle, 1).empty()) {
    for (const auto kind : {LockRequest::Kind::kFlock, LockRequest::Kind::kPosix})
      advisory_.drop_owner(owner.ino, kind, owner.id);
  } else {
    for (const AdvisoryLock& lock : earlier.held) {
      LockRequest range = request_of(lock);
      range.type = LockRequest::Type::kUnlock;
      (void)advisory_.unlock(owner.ino, range);
    }
  }
  opens_.remove_lock_owner(handle, owner.id);
}

void DescriptorLocks::await_release(const Owner& owner) {
  released_.wait([&] { return !releasing_.contains(owner); });
}

}  // namespace etcfs::fs
