// What runs in the background while a file's list is in its key: the memory of it is kept current
// by a watch, waits hear of their locks, and the list comes back into memory when nobody else has
// used it for a while.
#include <algorithm>
#include <tuple>

#include "base/log.h"
#include "fs/advisory/advisory_turn.h"
#include "meta/recovering_watch.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kFollowInterval = std::chrono::milliseconds(500);
constexpr Nanos kFollowed = std::chrono::seconds(5);  // since the last use
constexpr Nanos kRecheck = std::chrono::seconds(2);   // of a wait: a watch may lose an event
constexpr Nanos kQuiet = std::chrono::seconds(2);     // nobody else has changed the list
constexpr Nanos kWatchTimeout = 10s, kWatchRetry = 100ms;
constexpr Nanos kRejoinWait = std::chrono::seconds(60);
constexpr std::uint64_t kBusy = 50;  // so many changes of ours in that time are worth asking for X
}  // namespace

void Advisory::follow_in_background(File& file) {
  if (file.followed || stopping_) return;
  file.followed = true;
  d_.lifecycle.spawn([this, use = std::make_shared<Use>(*this, file.ino)] { follow(**use); });
}

bool Advisory::waits_here(const File& file) const {
  return std::any_of(file.list.waiting.begin(), file.list.waiting.end(),
                     [this](const AdvisoryLock& w) { return ours(w); });
}

bool Advisory::others_in(const AdvisoryLocks& list) const {
  return !list.waiting.empty() ||
         std::any_of(list.held.begin(), list.held.end(), [this](const AdvisoryLock& h) {
           return !ours(h) && current(h.node, h.epoch);
         });
}

// An entry of an ended epoch is its node's proof that nobody has taken the lock since.
bool Advisory::awaits_fenced_holder(const File& file) {
  bool awaits = false;
  for (const AdvisoryLock& lock : file.list.held) {
    if (!of_fenced_node(lock)) continue;
    auto& [epoch, since] = fenced_since_[lock.node];
    if (epoch < lock.epoch) std::tie(epoch, since) = std::pair(lock.epoch, rt::now());
    awaits = awaits || rt::now() - since < kRejoinWait;
  }
  return awaits;
}

void Advisory::follow(File& file) {
  std::uint64_t watched_era = file.era;
  const auto on_batch = [&](const meta::WatchBatch& batch) {
    if (file.era == watched_era) on_watch(file, batch);
  };
  const auto read = [&]() -> Result<void> {
    const Turn turn(file);
    if (file.mode == Mode::kShared) (void)make_current(file);
    return {};
  };
  meta::RecoveringWatch watch(d_.kv, d_.keys.plock(file.ino), {}, on_batch,
                              [&file] { file.attend.notify_all(); });
  while (!stopping_ && going() && file.mode == Mode::kShared) {
    if (std::exchange(watched_era, file.era) != file.era) watch.stop();
    if (!watch.ensure(rt::now() + kWatchTimeout, read)) rt::sleep_for(kWatchRetry);
    const bool waiting = waits_here(file);
    if (waiting && (file.revision.v == 0 || rt::now() - file.last_read >= kRecheck)) {
      const Turn turn(file);
      if (file.mode == Mode::kShared && !make_current(file)) break;
    }
    if (!waiting && rt::now() - file.last_used >= kFollowed) break;
    if (rt::now() - file.last_foreign >= kQuiet && !others_in(file.list)) come_home(file);
    if (stopping_ || file.mode != Mode::kShared) break;
    file.attend.wait_until(rt::now() + kFollowInterval);
  }
  file.followed = false;
  if (file.mode == Mode::kShared && file.users == 1 && !owns(file.list))
    set_mode(file, Mode::kUnknown);
}

void Advisory::on_watch(File& file, const meta::WatchBatch& batch) {
  if (file.mode != Mode::kShared) return;
  for (const meta::WatchEvent& event : batch.events) {
    if (event.type == meta::WatchEvent::Type::kPut) {
      (void)adopt(file, event.kv);
    } else if (event.kv.mod_revision > std::max(file.revision, file.floor)) {
      file.floor = event.kv.mod_revision;
      file.revision = {};
      file.attend.notify_all();
    }
  }
}

// Under X, which a node that does nothing but lock has to ask for.
void Advisory::come_home(File& file) {
  if (file.delegated || awaits_fenced_holder(file)) return;
  if (meta::in_snapshots(file.ino)) return delete_empty_key(file);
  if (held(file) != LockMode::kExclusive && file.uses >= kBusy)
    (void)d_.runner.lock_inode(Access::kRead, file.ino, LockMode::kExclusive);
  const InodeRef inode = d_.cache.find_file(file.ino);
  if (!inode || held(file) != LockMode::kExclusive) return;
  if (inode->gone()) return;
  const Pin pin(d_.cache, inode);
  const Turn turn(file);
  make_local(file);
}

// The pin keeps X, and so everybody else from putting the key, until the fate of our delete is
// known: gone by us; or the key has moved, and the delete can no longer be applied.
void Advisory::make_local(File& file) {
  bool deleting = false;  // a delete of ours was applied, or may be
  while (going() && file.mode == Mode::kShared) {
    const auto gone_from_etcd = [&]() -> Result<bool> {
      ETCFS_TRY(const bool found, read_key(file));
      return !found;
    };
    Result<bool> is_gone = false;
    if (file.revision.v == 0) {  // also when a watch has told of our delete
      if (file.published && !d_.stream.sync()) return;
      file.published = false;
      is_gone = gone_from_etcd();
    } else if (file.delegated || others_in(file.list)) {
      return;  // if we have tried to delete it, it has moved since
    } else {
      const auto sent = send(file, nullptr);
      if (!sent && !deleting) return;
      if (!sent || *sent == Sent::kUnknown) {
        deleting = true;
        rt::sleep_for(std::chrono::milliseconds(20));
        is_gone = gone_from_etcd();
      } else {
        deleting = deleting || *sent == Sent::kDone;
        is_gone = *sent == Sent::kDone || *sent == Sent::kGone;
      }
    }
    if (!is_gone) return;  // fenced, or stopping
    if (!*is_gone) continue;
    if (!deleting && owns(file.list)) return (void)gone(file);
    drop_dead(file.list, [this](const NodeName& n, Epoch e) { return current(n, e); });
    file.list.unchanged_since = {};
    set_mode(file, Mode::kLocal);
    file.revision = {};
    d_.cache.family(file.ino.family()).peers.erase_lock_list(file.ino);
    note_local(file);
    if (!file.list.empty()) store_witness_soon(file);
  }
}

}  // namespace etcfs::fs
