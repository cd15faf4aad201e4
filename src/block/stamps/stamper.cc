#include "block/stamps/stamper.h"

#include <algorithm>
#include <set>
#include <utility>

#include "base/log.h"

namespace etcfs::block {
namespace {

constexpr Nanos kInterval = 1s;
constexpr Nanos kRequestTimeout = 3s;
constexpr Nanos kJoinTimeout = 5s;  // for a mounted node that neither stamps nor gets fenced
constexpr Nanos kJoinPollInterval = 50ms;
constexpr int kStampAttempts = 32;  // of a compare-and-swap

bool diverged(DeviceVerdict verdict) {
  return verdict == DeviceVerdict::kDeviceOlder || verdict == DeviceVerdict::kEtcdOlder;
}

// False if the record no longer lists the stamp.
bool confirm(meta::StampRecord& record, const meta::Stamp& stamp,
             const std::set<std::uint64_t>& overwritten) {
  const auto own = std::find_if(record.valid.begin(), record.valid.end(),
                                [&](const auto& valid) { return valid.stamp == stamp; });
  if (own == record.valid.end()) return false;
  *own = {stamp};
  std::erase_if(record.valid,
                [&](const auto& valid) { return overwritten.contains(valid.stamp.generation); });
  record.confirmed = std::max(record.confirmed, stamp.generation);
  return true;
}

}  // namespace

Stamper::Stamper(Deps deps)
    : d_(std::move(deps)),
      key_(meta::stamp_key(d_.keys)),
      watch_(d_.kv, key_, {}, [this](const meta::WatchBatch& batch) { record_changed(batch); }),
      group_(rt::Runtime::current(), "stamps") {}

Stamper::~Stamper() { group_.kill(); }

Result<void> Stamper::start(Mount mount, Time deadline) {
  writer_ = mount == Mount::kReadWrite;
  if (mount == Mount::kResumed) {
    recheck_ = true;
  } else {
    watch_record();
    if (const Result<void> joined = join(deadline); !joined) {
      stopping_ = true;
      return joined;
    }
  }
  group_.spawn([this] { run(); });
  return {};
}

void Stamper::stop(bool clean) {
  const bool running = !std::exchange(stopping_, true);
  wake_.notify_all();
  group_.wait();
  watch_.stop();
  if (!running || !clean || !(enabled_ || recheck_)) return;
  for (int attempt = 0; attempt < kStampAttempts; ++attempt) {
    const Result<void> done = maintain(Trigger::kUnmount);
    if (done ? !enabled_ || needed_ <= confirmed_seen_ : done.error() != Reason::kConflict) return;
  }
}

Result<void> Stamper::join(Time deadline) {
  const Time wait_until = rt::now() + kJoinTimeout;
  for (;;) {
    recheck_ = false;
    const auto state = read_device_state(d_.kv, d_.keys, d_.device, rt::now() + kRequestTimeout);
    if (!state && rt::now() >= deadline) return state.error();
    if (state) {
      const DeviceVerdict verdict = state->verdict();
      if (diverged(verdict)) return Reason::kWrongDevice;
      enabled_ = state->stamps_enabled() && verdict == DeviceVerdict::kMatches;
      if (!enabled_) return {};
      const bool patient = rt::now() < wait_until;
      const Result<void> joined = try_join(*state, patient);
      if (joined) return {};
      if (!patient) {  // a stamp that cannot be written is no reason to refuse the mount
        needed_ = current_record(*state).newest().generation + 1;
        recheck_ = true;
        return {};
      }
      if (joined.error() == Reason::kIo || joined.error() == Reason::kDeviceFull)
        rt::sleep_for(kInterval / 4);
    }
    wake_.wait_until(rt::now() + kJoinPollInterval, [this] { return recheck_; });
  }
}

// A fresh copy shows a valid stamp too. So a mounted node stamps first, and only the device that it
// uses can show the result. kRetry: that has not happened yet.
Result<void> Stamper::try_join(const DeviceState& state, bool wait_for_others) {
  meta::StampRecord record = current_record(state);
  record.mounts.erase(d_.guard.node());
  const bool proven = record.mounts.empty() || (awaited_ != 0 && record.confirmed >= awaited_);
  if (!proven && wait_for_others) {
    if (awaited_ == 0) awaited_ = record.newest().generation + 1;
    if (record.requested >= awaited_) return Reason::kRetry;
    record.requested = awaited_;
    Revision revision = state.record_revision;
    ETCFS_CHECK(store(record, revision));
    return Reason::kRetry;
  }
  if (!proven) {
    ETCFS_LOG_WARN("no mounted node has confirmed that it uses the same device",
                   log::field("silent_node", record.mounts.begin()->first));
    record.mounts.clear();  // the live ones register again
  }
  return writer_ ? stamp(state, std::move(record)) : Result<void>();
}

void Stamper::watch_record() {
  (void)watch_.ensure(rt::now() + kRequestTimeout);
  recheck_ = true;
}

void Stamper::record_changed(const meta::WatchBatch& batch) {
  if (batch.events.empty()) return;
  const auto record = meta::decode_stamps(batch.events.back().kv.value);
  requested_ = record && record->requested > record->newest().generation;
  recheck_ = true;
  wake_.notify_all();
}

void Stamper::run() {
  Time next = watch_.stale() ? rt::now() : rt::now() + kInterval;
  for (;;) {
    wake_.wait_until(next, [this] { return stopping_ || requested_; });
    if (stopping_) return;
    const bool timer = rt::now() >= next;
    if (timer) next = rt::now() + kInterval;
    if (watch_.stale()) watch_record();
    requested_ = false;
    const bool written = enabled_ && d_.device_changes() != changes_seen_;
    if (!std::exchange(recheck_, false) && !written) continue;
    const Result<void> done = maintain(timer ? Trigger::kTimer : Trigger::kRequest);
    if (!done || (enabled_ && writer_ && needed_ > confirmed_seen_)) recheck_ = true;
  }
}

Result<void> Stamper::maintain(Trigger trigger) {
  const std::uint64_t changes = d_.device_changes();
  ETCFS_TRY(const DeviceState state,
            read_device_state(d_.kv, d_.keys, d_.device, rt::now() + kRequestTimeout));
  // After a fence, the name and the device may already belong to a new filesystem.
  if (rt::now() >= d_.lease_deadline()) return Reason::kTooLate;
  const DeviceVerdict verdict = state.verdict();
  const bool matches = verdict == DeviceVerdict::kMatches;
  enabled_ = matches && state.stamps_enabled();
  if (!std::exchange(damage_logged_, !matches) && !matches)
    ETCFS_LOG_ERROR("the device does not match etcd",
                    log::field("why", "it " + state.explain(d_.fs_name)));
  if (diverged(verdict)) {
    stopping_ = true;
    d_.on_diverged();
  }
  if (!enabled_) return {};
  meta::StampRecord record = current_record(state);
  // The previous process of this epoch may have written after its last stamp.
  const bool inherited = !writer_ && record.mounts.contains(d_.guard.node());
  if (std::exchange(changes_seen_, changes) != changes || inherited) {
    writer_ = true;
    needed_ = record.newest().generation + 1;
  }
  const bool due = std::exchange(forced_, false) || (writer_ && is_due(record, trigger));
  confirmed_seen_ = record.confirmed;
  return due ? stamp(state, std::move(record)) : Result<void>();
}

bool Stamper::is_due(const meta::StampRecord& record, Trigger trigger) const {
  if (record.requested > record.newest().generation) return true;
  if (trigger == Trigger::kRequest) return false;  // another node was faster
  if (trigger == Trigger::kUnmount) return needed_ > record.confirmed;
  if (record.requested > record.confirmed || !record.mounts.contains(d_.guard.node())) return true;
  // Any node's stamp covers the writes of all, so one node at a time is enough.
  return needed_ > record.confirmed && record.confirmed == confirmed_seen_;
}

meta::StampRecord Stamper::current_record(const DeviceState& state) const {
  if (!state.record) return meta::StampRecord::of(stamp_in(state.block).value_or(meta::Stamp{}));
  meta::StampRecord record = *state.record;
  std::erase_if(record.mounts, [this](const auto& m) { return !d_.is_current(m.first, m.second); });
  for (meta::AnnouncedStamp& valid : record.valid)
    if (!valid.writer.empty() && d_.writes_ended(valid.writer, valid.writer_epoch))
      valid = {valid.stamp};
  return record;
}

// Repeats an own unconfirmed stamp, so that a failing device cannot grow the record.
meta::Stamp Stamper::announce(meta::StampRecord& record) const {
  record.mounts[d_.guard.node()] = d_.guard.epoch();
  for (const meta::AnnouncedStamp& valid : record.valid)
    if (valid.writer == d_.guard.node() && valid.writer_epoch == d_.guard.epoch())
      return valid.stamp;
  record.valid.push_back(
      {stamp_after(record.newest().generation), d_.guard.node(), d_.guard.epoch()});
  return record.newest();
}

Result<void> Stamper::stamp(const DeviceState& state, meta::StampRecord record) {
  const meta::Stamp next = announce(record);
  std::set<std::uint64_t> overwritten;
  for (const meta::AnnouncedStamp& valid : record.valid)
    if (valid.writer.empty() && valid.stamp.generation < next.generation)
      overwritten.insert(valid.stamp.generation);
  Revision revision = state.record_revision;
  ETCFS_CHECK(store(record, revision));
  if (!state.record)
    ETCFS_LOG_WARN("a missing or damaged record was rebuilt from the device",
                   log::field("key", key_));
  std::string block = state.block;
  set_stamp(block, next);
  ETCFS_CHECK(write_first_block(d_.device, block, d_.lease_deadline()));
  for (int attempt = 0; attempt < kStampAttempts && confirm(record, next, overwritten); ++attempt) {
    const Result<void> stored = store(record, revision);
    if (stored) confirmed_seen_ = record.confirmed;
    if (stored || stored.error() != Reason::kConflict) return stored;
  }
  return Reason::kConflict;
}

Result<void> Stamper::store(meta::StampRecord& record, Revision& revision) {
  meta::Txn txn;
  txn.compares = {d_.guard.compare(), {.key = key_, .number = revision.v}};
  txn.success.emplace_back(meta::PutOp{key_, meta::encode(record)});
  txn.failure.emplace_back(meta::RangeOp{.key = key_});
  const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kRequestTimeout);
  if (!outcome.done()) return outcome.reason;
  if (outcome.reply.succeeded) {
    revision = outcome.reply.revision;
    return {};
  }
  const auto& replies = outcome.reply.ops;
  const auto* found = replies.empty() ? nullptr : std::get_if<meta::RangeReply>(&replies[0].v);
  if (found == nullptr || found->kvs.empty()) return Reason::kNotFound;
  if (found->kvs[0].mod_revision == revision) return Reason::kFenced;
  revision = found->kvs[0].mod_revision;
  ETCFS_TRY(record, meta::decode_stamps(found->kvs[0].value));
  return Reason::kConflict;
}

}  // namespace etcfs::block
