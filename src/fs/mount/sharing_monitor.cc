#include "fs/mount/sharing_monitor.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/text.h"

namespace etcfs::fs {
namespace {

// Most directories are closed again within kSampleDelay, and then cost no sample.
constexpr Nanos kSampleDelay = 100ms, kMinSamplePause = 500ms, kMaxSamplePause = 3s;
constexpr std::size_t kMaxPublishedUses = 1000, kMaxConflicts = 16;
constexpr std::int64_t kConflictSeconds = 86'400;  // for which doctor shows one

}  // namespace

void SharingMonitor::start() {
  d_.decisions.on_change = [this] {
    changed_ = true;
    wake();
  };
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.directory || !file.lock_owners.empty()) watch(file.ino);
}

void SharingMonitor::watch(Ino ino) {
  if (!ino.is_directory() && !d_.opens.may_be_mapped_writable(ino)) return;
  if (watched_.insert(ino).second || ino.is_directory()) changed_ = true;
  wake();
}

void SharingMonitor::wake() {
  if (!d_.lifecycle.closed() && !std::exchange(running_, true))
    d_.lifecycle.spawn([this] { run(); });
}

void SharingMonitor::run() {
  Time sampled = rt::now() - kMaxSamplePause;
  while ((!watched_.empty() || published_ || changed_) && d_.lifecycle.sleep_for(kSampleDelay)) {
    if (rt::now() < sampled + (changed_ ? kMinSamplePause : kMaxSamplePause)) continue;
    changed_ = false;
    const Time began = rt::now();
    const Uses uses = sample();
    const Nanos cost = rt::now() - began;  // the kernel stalls all lock calls for a sample
    if (!uses.empty() || published_ || !d_.decisions.all().empty())
      (void)compare(uses);  // the next sample tries again
    sampled = rt::now() + std::min<Nanos>(50 * cost, 60s);
  }
  running_ = false;
}

SharingMonitor::Uses SharingMonitor::sample() {
  std::erase_if(watched_, [this](Ino ino) { return !d_.opens.is_open(ino); });
  if (is_alone(d_.membership)) return {};
  Uses uses;
  if (std::ranges::any_of(watched_, &Ino::is_directory)) uses = d_.kernel.directory_locks();
  for (const Ino ino : watched_)
    if (d_.shared_memory.is_attached(ino)) uses[ino] = d_.opens.has_mapped_writes(ino);
  return uses;
}

Result<void> SharingMonitor::compare(const Uses& uses) {
  const std::string prefix = meta::sharing_prefix(d_.keys);
  ETCFS_TRY(const auto reply, d_.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  meta::KeyValue own{.key = prefix + d_.guard.node()};
  const std::set<Ino> known = std::exchange(conflicting_, {});
  std::size_t reports = 0;
  for (const meta::KeyValue& kv : reply.kvs) {
    if (kv.key == own.key) {
      own = kv;
      continue;
    }
    const NodeName node = kv.key.substr(prefix.size());
    const meta::SharingRecord record = meta::decode_sharing(kv.value);
    if (!d_.membership.is_current(node, record.epoch)) continue;
    for (const Ino ino : record.exclusive)
      if (uses.contains(ino) && conflicting_.insert(ino).second && !known.contains(ino) &&
          ++reports <= kMaxConflicts)
        report(ino, node);
  }
  std::erase_if(history_, [this](const meta::SharingConflict& old) {
    return !conflicting_.contains(old.ino) && old.found_sec + kConflictSeconds < wall_now().sec;
  });
  return publish(uses, own);
}

void SharingMonitor::report(Ino ino, const NodeName& other) {
  if (std::ranges::count(history_, ino, &meta::SharingConflict::ino) > 0) return;
  const std::string path = d_.damage.path_of(ino);
  if (history_.size() == kMaxConflicts) history_.erase(history_.begin());
  history_.push_back({ino, other, wall_now().sec, escape_controls(path)});
  if (ino.is_directory()) {
    ETCFS_LOG_WARN(
        "two nodes lock one directory, but such a lock excludes only processes of the same node; "
        "their programs can lose data",
        log::field("path", path), log::field("other", other));
  } else {
    ETCFS_LOG_WARN(
        "two nodes use a mapped file as shared memory, as SQLite's WAL mode does; the death of "
        "either can damage their database",
        log::field("path", path), log::field("other", other));
  }
}

Result<void> SharingMonitor::publish(const Uses& uses, const meta::KeyValue& stored) {
  meta::SharingRecord record{
      .epoch = d_.guard.epoch(), .conflicts = history_, .decisions = d_.decisions.all()};
  for (const auto& [ino, exclusive] : uses)
    if (exclusive && record.exclusive.size() < kMaxPublishedUses) record.exclusive.insert(ino);
  const bool empty =
      record.exclusive.empty() && record.conflicts.empty() && record.decisions.empty();
  const std::string value = empty ? "" : meta::encode_sharing(record);
  published_ = !empty || !stored.value.empty();
  if (value == stored.value || d_.membership.lease() == 0) return {};
  meta::Txn txn{.compares = {unchanged(stored.key, stored.mod_revision)}};
  if (empty)
    txn.success.emplace_back(meta::DeleteOp{stored.key, {}});
  else
    txn.success.emplace_back(meta::PutOp{stored.key, value, d_.membership.lease()});
  ETCFS_CHECK(d_.writer.attempt(std::move(txn)));
  return {};
}

}  // namespace etcfs::fs
