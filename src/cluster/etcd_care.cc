#include "cluster/etcd_care.h"

#include <algorithm>
#include <charconv>
#include <deque>
#include <optional>
#include <string>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/large_records.h"
#include "cluster/outage.h"
#include "meta/budget/budget.h"
#include "meta/schema/volume_keys.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {

using log::field;
constexpr Nanos kDeadline = 2s, kHastyPoll = 100ms;
// /metrics costs etcd far more than Status, so it is read so many times less often.
constexpr int kMetricsSlowdown = 4;
constexpr Nanos kMetricsPatience = 60s, kQuotaInterval = 60s;
constexpr Nanos kOverdue = 15s;  // then any node compacts
constexpr std::size_t kToolWriters = 2;
constexpr Nanos kSampleEvery = 1s;
constexpr Nanos kRelief = 20s;  // after it was full: who has deleted much is likely to go on
// History that stays when there is much of it: readers at an older revision need it for seconds.
constexpr Nanos kShortHistory = 30s, kShortestHistory = 3s;
constexpr Nanos kLeastSpacing = 4s;  // unless the database is nearly full
constexpr std::uint64_t kBallastPiece = 512 * kKiB;

struct Sample {
  Time at{};
  Revision revision;
  std::uint64_t grown_bytes = 0;  // the sum of all increases of the size until then
};

// etcd copies the pages of up to 1,000 keys before it frees any. With less room than that can take,
// a compaction goes in stages, between which etcd commits its backend.
constexpr std::uint64_t kLargestCopy = 128 * kMiB;
constexpr Nanos kStagePause = 110ms;

// The revision, at most `target`, by which about `bytes` were written after `from`.
Revision end_of_stage(const std::deque<Sample>& samples, Revision from, Revision target,
                      std::uint64_t bytes) {
  for (std::size_t n = 1; n < samples.size(); ++n) {
    const Sample &before = samples[n - 1], &after = samples[n];
    if (after.revision <= from) continue;
    const std::int64_t first = std::max(from, before.revision).v;
    const std::uint64_t each = (after.grown_bytes - before.grown_bytes) /
                               static_cast<std::uint64_t>(after.revision.v - before.revision.v);
    const std::uint64_t all = each * static_cast<std::uint64_t>(after.revision.v - first);
    if (all > bytes)
      return std::min(target, Revision{first + 1 + static_cast<std::int64_t>(bytes / each)});
    bytes -= all;
  }
  return target;
}

}  // namespace

bool known_bad_server(std::string_view version) {
  unsigned part[3] = {};
  const char* at = version.data();
  const char* const end = at + version.size();
  for (unsigned& p : part) {
    const auto [next, error] = std::from_chars(at, end, p);
    if (error != std::errc()) return false;
    at = next != end && *next == '.' ? next + 1 : next;
  }
  const auto [major, minor, patch] = part;
  if (major != 3) return major < 3;
  if (minor < 4) return true;
  return patch < (minor == 4 ? 42u : minor == 5 ? 28u : minor == 6 ? 9u : 0u);
}

// etcd checks the role before it rejects the future revision.
Result<bool> may_compact(meta::Kv& kv, Time deadline) {
  const Result<void> reply = kv.compact(Revision{INT64_MAX}, deadline);
  if (reply || reply.error() == Reason::kInvalid) return true;
  if (reply.error() == Reason::kAccess) return false;
  return reply.error();
}

Result<meta::Kv::Status> database_status(meta::Kv& kv, Time deadline) {
  auto status = kv.status(deadline);
  if (status || status.error() != Reason::kAccess) return status;
  auto from_metrics = kv.status_from_metrics(deadline);
  return from_metrics ? from_metrics : status;
}

std::uint64_t effective_quota(meta::Kv& kv, const meta::Kv::Status& status,
                              const EtcdCareOptions& options, Time deadline) {
  if (!options.use_reported_quota) return options.quota_bytes;
  std::int64_t reported = status.quota_bytes;
  if (reported == 0) reported = kv.status_from_metrics(deadline).value_or({}).quota_bytes;
  return reported > 0 ? std::max(kMiB, static_cast<std::uint64_t>(reported)) : options.quota_bytes;
}

struct EtcdCare::Impl {
  Impl(meta::Kv& kv_in, meta::Budget& budget_in, const meta::Keys& keys_in,
       const meta::Guard* guard_in, const Membership* membership_in, EtcdCareOptions options_in)
      : kv(kv_in),
        budget(budget_in),
        size(budget.size()),
        keys(keys_in),
        guard(guard_in),
        membership(membership_in),
        options(options_in) {}

  void run();  // the fiber; those with a status block
  void poll();
  Result<meta::Kv::Status> look();
  void note_version(const meta::Kv::Status& s);  // do not block
  void note_alarm(const meta::Kv::Status& s);
  void note_corruption(const meta::Kv::Status& s);
  void note_size(const meta::Kv::Status& s, Time asked);
  void note_sizeless();
  void note_cannot_compact();
  void log_room();
  bool my_turn() const;
  std::size_t writers() const { return membership ? membership->members().size() : kToolWriters; }
  bool can_compact() const { return !options.external_compaction && !cannot_compact; }
  bool requested() const { return requested_in == size.cycles() && can_compact(); }
  void compact(const meta::Kv::Status& s);
  void compact_to(Revision target);
  void lay_ballast();
  void look_for_compaction();

  // set once
  meta::Kv& kv;
  meta::Budget& budget;
  meta::DatabaseSize& size;
  const meta::Keys& keys;
  const meta::Guard* const guard;
  const Membership* const membership;

  EtcdCareOptions options;            // with the reported quota
  std::uint64_t real_quota = options.quota_bytes;
  std::uint64_t used = 0;             // bytes in use, as of the last look
  std::uint64_t lowest = UINT64_MAX;  // since the last compaction
  std::uint64_t grown = 0;            // see Sample
  Time relief_until{}, last_with_room{}, next_quota_look{};
  std::optional<Time> sizeless_since;
  bool version_known = false, alarmed = false, corrupt = false;
  bool logged_full = false, logged_reserve = false;
  bool rights_known = options.external_compaction;
  bool uses_metrics = false, sizeless = false, cannot_compact = false;  // for want of rights
  std::deque<Sample> samples;  // ascending, of revisions that were new
  Time compacted_at{};         // when we last did it
  Revision compacted;
  std::optional<std::uint64_t> requested_in;  // a cycle of `size`
  std::optional<std::uint32_t> ballast;       // pieces that stand
  bool reachable = true;                      // at the last look
  LargeRecords large_records{kv, keys, budget};
  std::optional<rt::Group> group;
};

void EtcdCare::Impl::run() {
  compacted_at = last_with_room = rt::now();
  while (true) {
    poll();
    const Time polled = rt::now();
    const int slowdown = uses_metrics ? kMetricsSlowdown : 1;
    rt::sleep_for(std::min(options.poll, kHastyPoll * slowdown));
    budget.wait_for_demand(polled + options.poll * (used < options.quota_bytes / 2 ? slowdown : 1));
  }
}

void EtcdCare::Impl::poll() {
  const Time asked = rt::now();
  const auto status = look();
  reachable = status.has_value();
  if (!status) return;
  note_version(*status);
  note_alarm(*status);
  note_corruption(*status);
  if (status->quota_bytes != 0 || asked >= next_quota_look) {
    next_quota_look = asked + kQuotaInterval;
    real_quota = effective_quota(kv, *status, {.quota_bytes = real_quota}, rt::now() + kDeadline / 2);
    if (options.use_reported_quota) options.quota_bytes = real_quota;
  }
  if (status->db_bytes > 0)
    note_size(*status, asked);
  else
    note_sizeless();
  look_for_compaction();
  if (!rights_known) {
    const Result<bool> allowed = may_compact(kv, rt::now() + kDeadline);
    rights_known = allowed.has_value();
    if (allowed && !*allowed) note_cannot_compact();
  }
  if (!options.external_compaction) compact(*status);
  if (used >= options.quota_bytes / 4 && !size.full() && !alarmed &&
      used < size.part(meta::kFullFill) && my_turn())
    lay_ballast();
  large_records.survey(writers());
}

// Many versions of etcd tell their state to the role root alone. The revision is enough to compact.
Result<meta::Kv::Status> EtcdCare::Impl::look() {
  auto status = kv.status(rt::now() + kDeadline);
  uses_metrics = !status && !is_outage(status.error());
  if (!uses_metrics) return status;
  ETCFS_TRY(const meta::RangeReply reply,
            kv.range({.key = keys.super()}, {}, rt::now() + kDeadline));
  meta::Kv::Status partial = kv.status_from_metrics(rt::now() + kDeadline).value_or({});
  partial.revision = reply.revision;
  if (partial.quota_bytes > 0 && partial.db_bytes >= partial.quota_bytes)
    partial.alarms.emplace_back("NOSPACE");
  return partial;
}

void EtcdCare::Impl::note_version(const meta::Kv::Status& s) {
  if (std::exchange(version_known, true) || !known_bad_server(s.version)) return;
  ETCFS_LOG_WARN(
      "this etcd version has known faults, such as stale reads: use 3.4.42, 3.5.28, 3.6.9 or later",
      field("version", s.version));
}

void EtcdCare::Impl::note_alarm(const meta::Kv::Status& s) {
  const bool now = std::find(s.alarms.begin(), s.alarms.end(), "NOSPACE") != s.alarms.end();
  if (now == alarmed) return;
  alarmed = now;
  ballast.reset();  // some of it may have been deleted
  if (now)
    ETCFS_LOG_ERROR(
        "etcd's database has reached its quota: operations that need a commit wait. Run etcfsctl "
        "rescue, defragment etcd's members and disarm the alarm",
        field("db_bytes", s.db_bytes), field("used_bytes", s.db_used_bytes));
  else
    ETCFS_LOG_INFO("etcd accepts commits again");
}

void EtcdCare::Impl::note_corruption(const meta::Kv::Status& s) {
  const bool now = std::find(s.alarms.begin(), s.alarms.end(), "CORRUPT") != s.alarms.end();
  if (std::exchange(corrupt, now) == now) return;
  if (now)
    ETCFS_LOG_ERROR(
        "etcd has raised the alarm CORRUPT and refuses all commits: replace the damaged member, "
        "then disarm the alarm");
  else
    ETCFS_LOG_INFO("etcd's alarm CORRUPT is cleared");
}

void EtcdCare::Impl::note_cannot_compact() {
  if (std::exchange(cannot_compact, true)) return;
  ETCFS_LOG_WARN(
      "etcd does not let this user compact its history, so its database will fill up: give the "
      "user the role root, or start etcd with --auto-compaction-retention=5m and mount with "
      "--external-compaction");
}

// Work first waits for the size to be readable, and longer if it has been before.
void EtcdCare::Impl::note_sizeless() {
  if (!sizeless_since) sizeless_since = rt::now();
  if (rt::now() < *sizeless_since + (used > 0 ? kMetricsPatience : kDeadline)) return;
  used = 0;
  requested_in.reset();
  budget.note_unmeasurable();
  if (!std::exchange(sizeless, true))
    ETCFS_LOG_WARN(
        "etcd denies this user its status and serves no /metrics at this endpoint, so this node "
        "cannot keep the database from filling up. Give the user the role root, or monitor etcd "
        "yourself and start it with --auto-compaction-retention=5m");
}

void EtcdCare::Impl::note_size(const meta::Kv::Status& s, Time asked) {
  sizeless_since.reset();
  budget.note(
      {.asked = asked,
       .used_bytes = static_cast<std::uint64_t>(s.db_used_bytes > 0 ? s.db_used_bytes : s.db_bytes),
       .file_bytes = static_cast<std::uint64_t>(s.db_bytes),
       .quota_bytes = real_quota,
       .member = s.member,
       .revision = s.revision,
       .alarm = alarmed,
       .external_compaction = membership && !can_compact(),
       .configured_quota_bytes = options.quota_bytes},
      writers());
  grown += size.used_bytes() - std::min(size.used_bytes(), used);
  used = size.used_bytes();
  lowest = std::min(lowest, used);
  if (used < size.part(meta::kFullFill) && !size.full()) last_with_room = asked;
  if (size.full()) relief_until = asked + kRelief;
  log_room();
}

void EtcdCare::Impl::log_room() {
  const bool full = size.full(), reserve = budget.live_fill() >= meta::kReserveFill;
  if (full && !logged_full)
    ETCFS_LOG_WARN(
        "etcd's database is nearly full: creating files and scattered writes fail; delete files, "
        "compact and defragment etcd, or raise etcd's quota",
        field("used_bytes", used), field("live_bytes", size.live_bytes()),
        field("quota_bytes", options.quota_bytes));
  if (reserve && !logged_reserve)
    ETCFS_LOG_WARN(
        "etcd's reserve is used up: only reads, overwrites and deletions work; delete files, "
        "defragment etcd, or raise etcd's quota",
        field("live_bytes", size.live_bytes()), field("quota_bytes", options.quota_bytes));
  if (!full && logged_full) ETCFS_LOG_INFO("etcd has room again", field("used_bytes", used));
  logged_full = full;
  logged_reserve = full && (reserve || logged_reserve);
}

// The first name among the living. Where commits fail, nobody knows who lives: each by chance.
bool EtcdCare::Impl::my_turn() const {
  if (!membership) return false;
  const auto members = membership->members();
  if (alarmed) return rt::Runtime::current().random_below(members.size() + 1) == 0;
  return !members.empty() && members.begin()->first == guard->node();
}

void EtcdCare::Impl::compact(const meta::Kv::Status& s) {
  const Time now = rt::now();
  if (samples.empty() ||
      (s.revision > samples.back().revision && samples.back().at + kSampleEvery <= now))
    samples.push_back({now, s.revision, grown});
  const bool pressed = 
      (used > 0 && used >= size.part(meta::kFullFill)) || alarmed || now < relief_until;
  const std::uint64_t much = std::max(options.quota_bytes / 16, used / 8);
  const bool much_history = used > lowest + much;
  Nanos history = options.compact_every;
  if (much_history)
    history =
        std::min(history, used < options.quota_bytes / 4 ? kShortHistory : 2 * kShortestHistory);
  if (pressed || requested()) history = std::min(history, kShortestHistory);
  Revision target;
  for (const Sample& sample : samples)
    if (sample.at + history <= now) target = sample.revision;
  while (samples.size() > 1 && samples[1].at + options.compact_every <= now) samples.pop_front();

  const bool urgent = pressed || requested();
  const Nanos spacing = meta::compaction_time(used) + (urgent ? 0s : kLeastSpacing);
  const Nanos since = now - compacted_at;
  const bool due = since >= options.compact_every || ((much_history || urgent) && since >= spacing);
  // The first node may see another member or quota, or may never have found etcd full. This one
  // then compacts once for each cycle.
  const Time expected = std::max(last_with_room, size.cycle_begin()) + kOverdue + spacing;
  const bool steps_in = size.awaited() && target > *size.awaited() &&
                        (requested() || (pressed && (!membership || now >= expected)));
  if (!due || target <= compacted || !(steps_in || my_turn())) return;
  // A snapshot that is being created reads at the revision of its intent.
  if (!alarmed && (!pressed || used < size.part(meta::kFullFill))) {
    const auto intent = kv.range({.key = meta::VolumeKeys(keys).intent()}, {}, now + kDeadline);
    if (!intent) return;
    if (!intent->kvs.empty()) target = std::min(target, intent->kvs[0].mod_revision);
    if (target <= compacted) return;
  }
  compacted_at = now;
  compact_to(target);
}

void EtcdCare::Impl::compact_to(Revision target) {
  const std::uint64_t quota = real_quota, room = quota - std::min(quota, used);
  const bool staged = room > 0 && room < kLargestCopy && !alarmed;
  for (const Time end = rt::now() + 2 * kDeadline; rt::now() < end;) {
    const Revision next =
        staged ? end_of_stage(samples, compacted, target, std::max(room / 4, quota / 32)) : target;
    if (const auto done = kv.compact(next, rt::now() + kDeadline); !done) {
      if (done.error() == Reason::kAccess) note_cannot_compact();
      return;
    }
    cannot_compact = false;
    compacted = next;
    if (next == target) {
      lowest = used;
      ETCFS_LOG_DEBUG("compacted etcd's history", field("revision", target.v),
                      field("used_bytes", used));
      return;
    }
    rt::sleep_for(kStagePause);
  }
}

void EtcdCare::Impl::look_for_compaction() {
  const std::optional<Revision> awaited = size.awaited();
  if (!awaited) return;
  const auto old =
      kv.range({.key = keys.super(), .keys_only = true}, *awaited, rt::now() + kDeadline);
  if (old || old.error() != Reason::kCompacted) return;
  compacted = std::max(compacted, *awaited);  // perhaps by another node
  if (awaited == size.awaited()) size.note_compacted();
}

// A piece at a time.
void EtcdCare::Impl::lay_ballast() {
  const std::uint64_t bytes = options.quota_bytes / 128;
  const std::uint64_t piece = std::min(bytes, kBallastPiece);
  const auto pieces = static_cast<std::uint32_t>(bytes / piece);
  if (!ballast) {
    meta::RangeOp count{keys.all("ballast"), keys.ballast(UINT32_MAX)};  // not the scrubber's
    count.count_only = true;
    const auto reply = kv.range(count, {}, rt::now() + kDeadline);
    if (!reply) return;
    ballast = static_cast<std::uint32_t>(reply->count);
  }
  if (*ballast >= pieces) return;
  meta::Txn txn;
  txn.compares.push_back(guard->compare());
  txn.success.emplace_back(meta::PutOp{keys.ballast(*ballast), std::string(piece, '\0'), 0});
  const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kDeadline);
  if (outcome.done() && outcome.reply.succeeded) ++*ballast;
}

EtcdCare::EtcdCare(meta::Kv& kv, meta::Budget& budget, const meta::Keys& keys,
                   const meta::Guard* guard, const Membership* membership, EtcdCareOptions options)
    : impl_(std::make_unique<Impl>(kv, budget, keys, guard, membership, options)) {}

EtcdCare::~EtcdCare() { stop(); }

void EtcdCare::start() {
  Impl& c = *impl_;
  c.group.emplace(rt::Runtime::current(), "etcd care");
  c.group->spawn([&c] { c.run(); });
}

void EtcdCare::stop() {
  if (impl_->group && !impl_->group->killed()) impl_->group->kill();
}

std::uint64_t EtcdCare::quota_bytes() const { return impl_->options.quota_bytes; }

void EtcdCare::publish_metrics() const {
  metrics::set(metrics::Gauge::kEtcdUsedBytes, impl_->used);
  metrics::set(metrics::Gauge::kEtcdQuotaBytes, impl_->options.quota_bytes);
}

bool EtcdCare::full() const { return impl_->size.full(); }

std::uint64_t EtcdCare::used_bytes() const { return impl_->used; }

std::uint64_t EtcdCare::available_bytes() const {
  const Impl& c = *impl_;
  const std::uint64_t ceiling = c.options.quota_bytes / 10 * 8;
  return full() || c.alarmed ? 0 : ceiling - std::min(ceiling, c.used);
}

meta::Budget& EtcdCare::budget() const { return impl_->budget; }

bool EtcdCare::reachable() const { return impl_->reachable; }

void EtcdCare::request_compaction() {
  Impl& c = *impl_;
  if (c.requested() || !c.can_compact()) return;
  c.size.restart_cycle();
  c.requested_in = c.size.cycles();
}

bool EtcdCare::compaction_requested() const { return impl_->requested(); }

}  // namespace etcfs::cluster
