#include "fs/advisory/host/use_lists.h"

#include <memory>
#include <utility>

#include "base/log.h"
#include "fs/store/guarded_writer.h"
#include "meta/schema/sharing.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kUseWatchTimeout = 5s, kUseRetryPause = 100ms;
constexpr Nanos kUseEventPatience = 2s;  // a watch may lose an event

}  // namespace

UseLists::UseLists(const Deps& deps)
    : d_(deps),
      watch_(
          d_.kv, meta::use_prefix(d_.keys), meta::prefix_end(meta::use_prefix(d_.keys)),
          [this](const meta::WatchBatch& batch) {
            for (const meta::WatchEvent& event : batch.events) apply(event.kv);
          },
          [this] { d_.lifecycle.wake_workers(); }) {}

Result<void> UseLists::start() {
  ETCFS_CHECK(d_.stream.sync());  // the changes of the previous process
  ETCFS_CHECK(load());
  d_.lifecycle.spawn([this] { follow(); });
  return {};
}

void UseLists::follow() {
  for (;;) {
    d_.lifecycle.wait_for_work([this] { return watch_.stale() || reload_; });
    if (d_.lifecycle.stopping() || !d_.reader.may_wait()) break;
    if (!load() || watch_.stale()) d_.lifecycle.sleep_for(kUseRetryPause);
  }
  watch_.stop();
}

// The watch resumes at the revision of the read, so no event is missed or seen twice.
Result<void> UseLists::load() {
  watch_.stop();
  reload_ = false;
  const std::string prefix = meta::use_prefix(d_.keys);
  ETCFS_TRY(const auto reply, d_.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  std::set<std::string> deleted;
  for (const auto& [ino, stored] : lists_) deleted.insert(meta::use_key(d_.keys, ino));
  for (const meta::KeyValue& kv : reply.kvs) {
    deleted.erase(kv.key);
    apply(kv);
  }
  for (const std::string& key : deleted) apply({.key = key});
  last_read_ = reply.revision;
  awaited_.clear();
  changed_.notify_all();
  (void)watch_.resume_after(reply.revision, rt::now() + kUseWatchTimeout);  // follow() repeats it
  return {};
}

// A deleted key has no version.
void UseLists::apply(const meta::KeyValue& kv) {
  const std::optional<Ino> ino = meta::parse_use_key(d_.keys, kv.key);
  if (!ino) return;
  if (kv.value.empty() && kv.version == 0) {
    lists_.erase(*ino);
  } else {
    const Result<AdvisoryLocks> list = meta::decode_advisory(kv.value);
    if (!list)
      ETCFS_LOG_WARN("ignoring an invalid list of the nodes that use an inode",
                     log::field("ino", ino->v));
    lists_[*ino] = {list ? *list : AdvisoryLocks{}, kv.mod_revision};
  }
  last_event_ = std::max(last_event_, kv.mod_revision);
  awaited_.erase(*ino);
  notify(*ino);
  changed_.notify_all();
}

void UseLists::notify(Ino ino) {
  for (const auto& listener : listeners_) listener(ino);
}

void UseLists::on_epoch_raised() {
  for (const auto& [ino, stored] : lists_) notify(ino);
}

const AdvisoryLocks& UseLists::find(Ino ino) const {
  static const AdvisoryLocks kEmpty;
  const auto found = lists_.find(ino);
  return found == lists_.end() ? kEmpty : found->second.list;
}

void UseLists::await_revision(Revision revision, Time deadline) {
  changed_.wait_until(deadline, [&] { return std::max(last_event_, last_read_) >= revision; });
}

Result<void> UseLists::change(Ino ino, const std::function<void(AdvisoryLocks&)>& edit) {
  changed_.wait([&] { return !changing_.contains(ino); });
  changing_.insert(ino);
  Result<void> stored;
  while (stored) {
    AdvisoryLocks next = find(ino);
    edit(next);
    if (next == find(ino)) break;
    stored = store(ino, next);
  }
  changing_.erase(ino);
  changed_.notify_all();
  return stored;
}

// A step of the commit stream cannot arrive late. Whether its compare holds or not, an event
// follows.
Result<void> UseLists::store(Ino ino, const AdvisoryLocks& next) {
  ETCFS_CHECK(d_.reader.may_wait());
  const std::string key = meta::use_key(d_.keys, ino);
  const auto found = lists_.find(ino);
  const auto swap = std::make_shared<meta::Txn>();
  swap->compares = {unchanged(key, found == lists_.end() ? Revision{} : found->second.revision)};
  if (next.empty())
    swap->success.emplace_back(meta::DeleteOp{key, {}});
  else
    swap->success.emplace_back(meta::PutOp{key, meta::encode(next)});
  awaited_.insert(ino);
  ETCFS_CHECK(d_.stream.wait_committed(d_.stream.append({.conditional = {swap}})));
  for (const Time patience = rt::now() + kUseEventPatience; awaited_.contains(ino);) {
    ETCFS_CHECK(d_.reader.may_wait());
    if (rt::now() >= patience && !watch_.stale()) {
      reload_ = true;
      d_.lifecycle.wake_workers();
    }
    changed_.wait_until(rt::now() + kUseRetryPause);
  }
  return {};
}

AdvisoryLock UseLists::own_entry(bool exclusive) const {
  return {
      .node = d_.guard.node(), .epoch = d_.guard.epoch(), .flock = true, .exclusive = exclusive};
}

bool UseLists::has_ended(const AdvisoryLock& entry) const {
  if (entry.node == d_.guard.node()) return entry.epoch != d_.guard.epoch();
  return !d_.membership.is_current(entry.node, entry.epoch);
}

}  // namespace etcfs::fs
