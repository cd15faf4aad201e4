#include "fs/data/descriptor_locks.h"

#include <utility>

namespace etcfs::fs {
namespace {

// Beyond this number, a closed descriptor's ranges stay until the owner's last RELEASE.
constexpr std::size_t kMaxEarlierLocks = 64;

// Keeps an entry in `calls` for the duration of a call.
template <class Calls>
class InProgress {
 public:
  InProgress(Calls& calls, rt::Condition& ended, const typename Calls::value_type& entry)
      : calls_(calls), ended_(ended), entry_(calls.insert(calls.end(), entry)) {}
  ~InProgress() {
    calls_.erase(entry_);
    ended_.notify_all();
  }
  InProgress(const InProgress&) = delete;
  InProgress& operator=(const InProgress&) = delete;

 private:
  Calls& calls_;
  rt::Condition& ended_;
  const typename Calls::iterator entry_;
};

}  // namespace

Result<void> DescriptorLocks::lock(const Caller& caller, Ino ino, Handle handle,
                                   const LockRequest& request, bool wait) {
  const Owner owner{ino, request.owner};
  for (;;) {
    await_release(owner);
    if (request.kind == LockRequest::Kind::kFlock) release_other_handles(owner, handle);
    register_owner(owner, handle);
    const std::optional<Result<void>> locked =
        earlier_.contains(owner) ? lock_unless_released(caller, owner, request, wait)
                                 : advisory_.lock(caller, ino, request, wait);
    if (!locked) {
      if (opens_.file(handle)) continue;
      return Reason::kInterrupted;
    }
    if (*locked) {
      register_owner(owner, handle);  // a close during the wait has removed it
      note_grant(owner, request);
    }
    return *locked;
  }
}

// An open file has one handle, so another handle with the owner of a flock is closed. A range's
// owner may instead be a process with two descriptors.
void DescriptorLocks::release_other_handles(const Owner& owner, Handle handle) {
  for (;;) {
    const std::vector<Handle> closed = opens_.other_lock_handles(owner.ino, owner.id, handle, 1);
    if (closed.empty()) return;
    release_owner(owner, closed.front());
  }
}

// The locks of that RELEASE may be what the holder of the requested range is waiting for.
std::optional<Result<void>> DescriptorLocks::lock_unless_released(Caller caller, const Owner& owner,
                                                                  const LockRequest& request,
                                                                  bool wait) {
  bool gave_way = false;
  caller.interrupted = [&, signalled = std::move(caller.interrupted)] {
    if (signalled && signalled()) return true;
    const auto release = releases_.find(owner);
    gave_way = release != releases_.end() && has_earlier(owner, release->second);
    return gave_way;
  };
  const InProgress in_progress(requests_, call_ended_, owner);
  Result<void> locked = advisory_.lock(caller, owner.ino, request, wait);
  if (gave_way && !locked && locked.error() == Reason::kInterrupted) return std::nullopt;
  return locked;
}

void DescriptorLocks::register_owner(const Owner& owner, Handle handle) {
  take_earlier(owner, handle);  // that handle is still in use
  if (!opens_.add_lock_owner(handle, owner.id)) return;
  const std::vector<Handle> others = opens_.other_lock_handles(owner.ino, owner.id, handle, 2);
  if (others.size() != 1) return;
  Earlier earlier{.handle = others.front()};
  for (const AdvisoryLock& lock : advisory_.local().held(owner.ino))
    if (lock.owner == owner.id) earlier.locks.held.push_back(lock);
  if (!earlier.locks.empty()) earlier_[owner] = std::move(earlier);
}

void DescriptorLocks::note_grant(const Owner& owner, const LockRequest& request) {
  const auto found = earlier_.find(owner);
  if (found == earlier_.end()) return;
  AdvisoryLocks& locks = found->second.locks;
  AdvisoryLock range = locks.held.front();
  range.flock = request.kind == LockRequest::Kind::kFlock;
  range.start = request.start;
  range.end = request.end;
  drop(locks, range);
  if (locks.empty() || locks.held.size() > kMaxEarlierLocks) earlier_.erase(found);
}

bool DescriptorLocks::has_earlier(const Owner& owner, Handle handle) const {
  const auto found = earlier_.find(owner);
  return found != earlier_.end() && found->second.handle == handle;
}

AdvisoryLocks DescriptorLocks::take_earlier(const Owner& owner, Handle handle) {
  if (!has_earlier(owner, handle)) return {};
  return std::move(earlier_.extract(owner).mapped().locks);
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

// An unlock is repeated when the list moves, so it and a request could overtake each other.
void DescriptorLocks::release_owner(const Owner& owner, Handle handle) {
  await_release(owner);
  const InProgress in_progress(releases_, call_ended_, {owner, handle});
  call_ended_.wait([&] { return !has_earlier(owner, handle) || !requests_.contains(owner); });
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
  call_ended_.wait([&] { return !releases_.contains(owner); });
}

}  // namespace etcfs::fs
