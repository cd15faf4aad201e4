#include "fs/advisory/key_mode.h"

#include <tuple>

#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kInDoubtPause = 20ms, kRefusalPause = 100ms;
constexpr Nanos kFollowInterval = 500ms;
constexpr Nanos kFollowed = 5s;  // since the last use
constexpr Nanos kRecheck = 2s;   // of a wait: a watch may lose an event
constexpr Nanos kQuiet = 2s;     // no other node has changed the list
constexpr Nanos kWatchTimeout = 10s, kWatchRetry = 100ms;
constexpr Nanos kRejoinWait = 60s;
constexpr std::uint64_t kBusy = 50;  // so many changes of ours in that time are worth asking for X
}  // namespace

Result<LockOutcome> KeyMode::apply(LockFile& file, const ListChange& change) {
  return file.in_key() ? change_key(file, change) : retry_after(locate(file));
}

// A read of the key is cheaper than the family lock, which is not needed if the key exists.
Result<void> KeyMode::locate(LockFile& file) {
  const Family f = file.ino.family();
  if (d_.node.family_lock(file.ino) == LockMode::kNone) {
    ETCFS_TRY(const bool found, file.key.read());
    if (found) return {};
  }
  if (meta::in_snapshots(file.ino)) return file.key.create_empty();
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
    if (file.mode() != LockFile::Mode::kUnknown) return {};
    LockMode mode = d_.node.family_lock(file.ino);
    const FamilyState* fam = d_.cache.find_family(f);
    const bool shared = mode != LockMode::kNone && fam && fam->peers.has_lock_list(file.ino);
    if (!shared) mode = LockMode::kExclusive;
    auto inode = a.inode(file.ino, mode);
    if (!inode) return inode.error();
    fam = d_.cache.find_family(f);
    if (!fam->peers.has_lock_list(file.ino)) return d_.local_mode.create(file, a);
    file.set_mode(LockFile::Mode::kShared);
    file.list = {};
    file.key.reset();
    return {};
  });
}

// A change is tried at once on the copy of the key. The copy answers a request that needs no change
// only where it cannot be wrong: about this node's locks, never about those of others.
//
// After an unknown outcome the key is read. While its revision has not moved the old change may be
// applied yet, so the same is sent again, until a definite answer or a moved revision decides.
Result<LockOutcome> KeyMode::change_key(LockFile& file, const ListChange& change) {
  const std::lock_guard turn(file.turn);
  LockKey& key = file.key;
  bool certain = false;  // the list was the key's at some moment since the call
  Revision doubtful;     // a change of what stood there may be applied yet
  bool in_doubt = false;
  for (;;) {
    ETCFS_CHECK(d_.node.going());
    if (!file.in_key()) return Reason::kRetry;
    if (key.stale()) {
      ETCFS_CHECK(key.make_current(in_doubt));
      certain = true;
    }
    if (key.delegated()) return Reason::kRetry;
    in_doubt = key.revision() == doubtful;
    AdvisoryLocks next = file.list;
    const auto orphans =
        std::erase_if(next.waiting, [this](const auto& w) { return d_.node.orphaned(w); });
    if (d_.node.drop_dead(next) || orphans > 0) grant(next);
    const LockOutcome outcome = change.edit(next);
    keep_uncontested(
        next, file.list, [this](const AdvisoryLock& l) { return d_.node.of_fenced_node(l); },
        outcome.found_free);
    file.last_used = rt::now();
    if (next == file.list && key.revision() != doubtful) {
      const bool refused = outcome.result == Locked::kRefused || outcome.result == Locked::kNoRoom;
      follow_in_background(file);
      if (certain || !(refused || outcome.found_free)) return outcome;
      ETCFS_CHECK(key.make_current());
      certain = true;
      continue;
    }
    const Revision at = key.revision();
    next.unchanged_since = {};
    const auto sent = key.send(&next);
    if (!sent) {
      if (sent.error() == Reason::kFenced || sent.error() == Reason::kCorrupt) return sent.error();
      if (change.refusal == ListChange::Refusal::kIsAnError && key.revision() != doubtful)
        return Reason::kNoLocks;
      rt::sleep_for(kRefusalPause);
      continue;
    }
    switch (*sent) {
      case Sent::kDone:
        d_.sharing.note_lock_change(file.ino.family());
        follow_in_background(file);
        return outcome;
      case Sent::kMoved:
        certain = true;
        break;
      case Sent::kGone:
        return key.gone(in_doubt).error();
      case Sent::kUnknown:
        doubtful = at;
        in_doubt = true;
        rt::sleep_for(kInDoubtPause);
        ETCFS_CHECK(key.make_current(in_doubt));
        certain = true;
    }
  }
}

void KeyMode::follow_in_background(LockFile& file) {
  if (d_.node.stopping() || !followed_.insert(file.ino).second) return;
  d_.lifecycle.spawn(
      [this, use = std::make_shared<LockFileUse>(d_.files, file.ino)] { follow(**use); });
}

void KeyMode::settle(LockFile& file) {
  if (!file.in_key()) return;
  if (d_.node.waits_in(file.list))
    follow_in_background(file);
  else if (file.users() == 1 && !d_.node.owns(file.list) && !file.custody.release() &&
           !file.custody.inherited())
    file.set_mode(LockFile::Mode::kUnknown);
}

// An entry of an ended epoch is its node's proof that nobody has taken the lock since.
bool KeyMode::awaits_fenced_holder(const LockFile& file) {
  bool awaits = false;
  for (const AdvisoryLock& lock : file.list.held) {
    if (!d_.node.of_fenced_node(lock)) continue;
    auto& [epoch, since] = fenced_since_[lock.node];
    if (epoch < lock.epoch) std::tie(epoch, since) = std::pair(lock.epoch, rt::now());
    awaits = awaits || rt::now() - since < kRejoinWait;
  }
  return awaits;
}

void KeyMode::follow(LockFile& file) {
  LockKey& key = file.key;
  std::uint64_t watched_era = file.era();
  const auto read = [&]() -> Result<void> {
    const std::lock_guard turn(file.turn);
    if (file.in_key()) (void)key.make_current();
    return {};
  };
  meta::RecoveringWatch watch = key.watch(watched_era);
  while (!d_.node.stopping() && d_.node.going() && file.in_key()) {
    if (std::exchange(watched_era, file.era()) != file.era()) watch.stop();
    if (!watch.ensure(rt::now() + kWatchTimeout, read)) rt::sleep_for(kWatchRetry);
    const bool waiting = d_.node.waits_in(file.list);
    if (waiting && (key.stale() || rt::now() - key.last_read() >= kRecheck)) {
      const std::lock_guard turn(file.turn);
      if (file.in_key() && !key.make_current()) break;
    }
    if (!waiting && rt::now() - file.last_used >= kFollowed) break;
    if (rt::now() - key.last_foreign() >= kQuiet && !d_.node.others_in(file.list)) come_home(file);
    if (d_.node.stopping() || !file.in_key()) break;
    file.attend.wait_until(rt::now() + kFollowInterval);
  }
  followed_.erase(file.ino);
  if (file.in_key() && file.users() == 1 && !d_.node.owns(file.list))
    file.set_mode(LockFile::Mode::kUnknown);
}

// Under X, which a node that does nothing but lock has to ask for.
void KeyMode::come_home(LockFile& file) {
  if (file.key.delegated() || awaits_fenced_holder(file)) return;
  if (meta::in_snapshots(file.ino)) return delete_empty_key(file);
  if (d_.node.family_lock(file.ino) != LockMode::kExclusive && file.key.uses() >= kBusy)
    (void)d_.runner.lock_inode(Access::kRead, file.ino, LockMode::kExclusive);
  const InodeRef inode = d_.cache.find_file(file.ino);
  if (!inode || d_.node.family_lock(file.ino) != LockMode::kExclusive) return;
  if (inode->gone()) return;
  const Pin pin(d_.cache, inode);
  const std::lock_guard turn(file.turn);
  make_local(file);
}

// The pin keeps X, and so everybody else from putting the key, until the fate of our delete is
// known: gone by us; or the key has moved, and the delete can no longer be applied.
void KeyMode::make_local(LockFile& file) {
  bool deleting = false;  // a delete of ours was applied, or may be
  while (d_.node.going() && file.in_key()) {
    Result<bool> exists = true;
    if (file.key.stale()) {  // also when a watch has told of our delete
      if (!file.key.await_published()) return;
      exists = file.key.read();
    } else if (file.key.delegated() || d_.node.others_in(file.list)) {
      return;  // if we have tried to delete it, it has moved since
    } else {
      const auto sent = file.key.send(nullptr);
      if (!sent && !deleting) return;
      if (!sent || *sent == Sent::kUnknown) {
        deleting = true;
        rt::sleep_for(kInDoubtPause);
        exists = file.key.read();
      } else {
        deleting = deleting || *sent == Sent::kDone;
        exists = *sent == Sent::kMoved;
      }
    }
    if (!exists) return;  // fenced, or stopping
    if (*exists) continue;
    if (!deleting && d_.node.owns(file.list)) return (void)file.key.gone();
    d_.local_mode.take_from_key(file);
  }
}

void KeyMode::delete_empty_key(LockFile& file) {
  constexpr Nanos kMinIdle = 1s;
  const std::lock_guard turn(file.turn);
  if (!file.in_key() || file.key.stale() || rt::now() - file.last_used < kMinIdle) return;
  if (d_.node.owns(file.list) || d_.node.others_in(file.list)) return;
  const Result<Sent> sent = file.key.send(nullptr);
  if (sent && (*sent == Sent::kDone || *sent == Sent::kGone)) (void)file.key.gone();
}

}  // namespace etcfs::fs
