#include "cluster/etcd_care.h"

#include <algorithm>
#include <charconv>
#include <deque>
#include <optional>
#include <string>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/deletion_budget.h"
#include "meta/schema/volume_keys.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {

using log::field;
constexpr Nanos kDeadline = 2s, kHastyPoll = 200ms, kLeastPoll = 20ms;
constexpr Nanos kSampleEvery = 1s;
constexpr Nanos kRelief = 20s;  // after it was full: who has deleted much is likely to go on
constexpr Nanos kSettle =
    3s;  // so long the database must not have become smaller, to be called full
// History that stays when there is much of it: readers at an older revision need it for seconds.
constexpr Nanos kShortHistory = 30s, kShortestHistory = 3s;
// A compaction goes through the whole database: by and by, etcd makes some 30 MiB a second.
constexpr std::uint64_t kCompactedPerSecond = 32 * kMiB;
constexpr Nanos kLeastSpacing = 5s;
constexpr std::uint64_t kBallastPiece = 512 * kKiB;

struct Sample {
  Time at{};
  Revision revision;
};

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

struct EtcdCare::Impl {
  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in,
       Membership& membership_in, EtcdCareOptions options_in)
      : kv(kv_in), keys(keys_in), guard(guard_in), membership(membership_in), options(options_in) {
    set_quota(options.quota_bytes);
  }

  void set_quota(std::uint64_t bytes) {
    options.quota_bytes = bytes;
    // Often enough to see the last fifth of a small quota fill at 200 MB a second.
    poll = std::clamp<Nanos>(Nanos(bytes), kLeastPoll, options.poll);
    ceiling = bytes / 10 * 8;
    ends_below = bytes / 100 * 72;
  }

  void run();  // the fiber; those with a status block
  Result<meta::Kv::Status> look();
  void note_version(const meta::Kv::Status& s);  // do not block
  void note_alarm(const meta::Kv::Status& s);
  void note_corruption(const meta::Kv::Status& s);
  void note_size(const meta::Kv::Status& s);
  void note_cannot_compact();
  void set_room(int room_in);
  bool my_turn() const;
  void compact(const meta::Kv::Status& s);
  void lay_ballast();
  void pace_deletions(const meta::Kv::Status& s);

  // set once
  meta::Kv& kv;
  const meta::Keys& keys;
  const meta::Guard& guard;
  Membership& membership;

  // follow the quota
  EtcdCareOptions options;
  Nanos poll{};
  std::uint64_t ceiling = 0, ends_below = 0;

  enum Room { kRoom, kUnsure, kFull };
  int room = kRoom;
  std::uint64_t used = 0;             // bytes in use, as of the last look
  std::uint64_t lowest = UINT64_MAX;  // since the last compaction, or while unsure
  Time unsure_since{}, relief_until{};
  bool version_known = false, alarmed = false, corrupt = false;
  bool sizeless = false, cannot_compact = false;  // for want of rights
  std::deque<Sample> samples;                     // ascending, of revisions that were new
  Time compacted_at{};                            // when we last did it
  Revision compacted;
  std::optional<std::uint32_t> ballast;  // pieces that stand
  DeletionBudget deletions;
  bool reachable = false;  // at the last look
  rt::Condition changed;
  std::optional<rt::Group> group;
};

void EtcdCare::Impl::run() {
  compacted_at = rt::now();
  bool rights_known = options.external_compaction;
  while (true) {
    const auto status = look();
    reachable = status.has_value();
    if (status) {
      if (options.use_reported_quota && status->quota_bytes > 0)
        set_quota(std::max(kMiB, static_cast<std::uint64_t>(status->quota_bytes)));
      note_version(*status);
      note_alarm(*status);
      note_corruption(*status);
      note_size(*status);
      pace_deletions(*status);
      if (!rights_known) {
        const Result<bool> allowed = may_compact(kv, rt::now() + kDeadline);
        rights_known = allowed.has_value();
        if (allowed && !*allowed) note_cannot_compact();
      }
      if (!options.external_compaction) compact(*status);
      if (used >= options.quota_bytes / 4 && room == kRoom && !alarmed && my_turn()) lay_ballast();
    }
    rt::sleep_for(room == kUnsure ? std::min(poll, kHastyPoll) : poll);
  }
}

// Many versions of etcd tell their state to the role root alone. The revision is enough to compact.
Result<meta::Kv::Status> EtcdCare::Impl::look() {
  auto status = kv.status(rt::now() + kDeadline);
  if (status || status.error() != Reason::kAccess) return status;
  if (!std::exchange(sizeless, true))
    ETCFS_LOG_WARN(
        "etcd denies this user its status, so this node cannot monitor the database size. Give the "
        "user the role root, or monitor etcd yourself and start it with "
        "--auto-compaction-retention=5m");
  ETCFS_TRY(const meta::RangeReply reply,
            kv.range({.key = keys.super()}, {}, rt::now() + kDeadline));
  meta::Kv::Status unknown;
  unknown.revision = reply.revision;
  return unknown;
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

void EtcdCare::Impl::set_room(int room_in) {
  room = room_in;
  changed.notify_all();
}

void EtcdCare::Impl::note_size(const meta::Kv::Status& s) {
  used = static_cast<std::uint64_t>(s.db_used_bytes > 0 ? s.db_used_bytes : s.db_bytes);
  const Time now = rt::now();
  const std::uint64_t before = std::exchange(lowest, std::min(lowest, used));
  if (room == kRoom) {
    if (used < ceiling) return;
    lowest = used;
    unsure_since = now;
    return set_room(kUnsure);
  }
  if (room == kUnsure && used >= ceiling) {
    if (lowest < before) unsure_since = now;  // compaction is getting on
    if (now - unsure_since < kSettle) return;
    ETCFS_LOG_WARN(
        "etcd's database is nearly full: creating files fails; delete files, or raise etcd's quota",
        field("used_bytes", used), field("quota_bytes", options.quota_bytes));
    return set_room(kFull);
  }
  if (room == kFull && used >= ends_below) return;
  if (room == kFull) {
    ETCFS_LOG_INFO("etcd has room again", field("used_bytes", used));
    relief_until = now + kRelief;
  }
  set_room(kRoom);
}

// The first name among the living. Where commits fail, nobody knows who lives: each by chance.
bool EtcdCare::Impl::my_turn() const {
  const auto members = membership.members();
  if (alarmed) return rt::Runtime::current().random_below(members.size() + 1) == 0;
  return !members.empty() && members.begin()->first == guard.node();
}

void EtcdCare::Impl::compact(const meta::Kv::Status& s) {
  const Time now = rt::now();
  if (samples.empty() ||
      (s.revision > samples.back().revision && samples.back().at + kSampleEvery <= now))
    samples.push_back({now, s.revision});
  const bool pressed = room != kRoom || alarmed || now < relief_until;
  const std::uint64_t much = std::max(options.quota_bytes / 16, used / 8);
  const bool much_history = used > lowest + much;
  Nanos history = options.compact_every;
  if (much_history)
    history =
        std::min(history, used < options.quota_bytes / 4 ? kShortHistory : 2 * kShortestHistory);
  const std::optional<Revision> awaited = deletions.awaited();
  if (pressed || awaited) history = std::min(history, kShortestHistory);
  Revision target;
  for (const Sample& sample : samples)
    if (sample.at + history <= now) target = sample.revision;
  while (samples.size() > 1 && samples[1].at + options.compact_every <= now) samples.pop_front();

  const Nanos spacing = kLeastSpacing + std::chrono::seconds(used / kCompactedPerSecond);
  const Nanos since = now - compacted_at;
  const bool due = since >= options.compact_every ||
                   ((much_history || awaited) && since >= spacing) ||
                   (pressed && (since >= spacing || compacted_at < unsure_since));
  if (!due || target <= compacted || !(awaited || my_turn())) return;
  if (awaited && target <= *awaited && room != kUnsure) return;  // it would delay the next one
  if (!pressed) {  // a snapshot that is being created reads at the revision of its intent
    const auto intent = kv.range({.key = meta::VolumeKeys(keys).intent()}, {}, now + kDeadline);
    if (!intent) return;
    if (!intent->kvs.empty()) target = std::min(target, intent->kvs[0].mod_revision);
    if (target <= compacted) return;
  }
  compacted_at = now;
  if (const auto done = kv.compact(target, now + kDeadline); !done) {
    if (done.error() == Reason::kAccess) note_cannot_compact();
    return;
  }
  compacted = target;
  lowest = used;
  ETCFS_LOG_DEBUG("compacted etcd's history", field("revision", target.v),
                  field("newest", s.revision.v), field("used_bytes", used));
}

void EtcdCare::Impl::pace_deletions(const meta::Kv::Status& s) {
  deletions.note({used, ceiling, options.quota_bytes, room == kFull, s.revision});
  const std::optional<Revision> awaited = deletions.awaited();
  if (!awaited) return;
  const auto old =
      kv.range({.key = keys.super(), .keys_only = true}, *awaited, rt::now() + kDeadline);
  // The revision is in the future if etcd has been restored from a backup.
  if (!old && (old.error() == Reason::kCompacted || s.revision < *awaited))
    deletions.note_compacted();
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
  txn.compares.push_back(guard.compare());
  txn.success.emplace_back(meta::PutOp{keys.ballast(*ballast), std::string(piece, '\0'), 0});
  const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kDeadline);
  if (outcome.done() && outcome.reply.succeeded) ++*ballast;
}

EtcdCare::EtcdCare(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                   Membership& membership, EtcdCareOptions options)
    : impl_(std::make_unique<Impl>(kv, keys, guard, membership, options)) {}

EtcdCare::~EtcdCare() { stop(); }

void EtcdCare::start() {
  Impl& c = *impl_;
  c.group.emplace(rt::Runtime::current(), "etcd care");
  c.group->spawn([&c] { c.run(); });
}

void EtcdCare::stop() {
  if (impl_->group && !impl_->group->killed()) impl_->group->kill();
  impl_->set_room(Impl::kRoom);
}

std::uint64_t EtcdCare::quota_bytes() const { return impl_->options.quota_bytes; }

void EtcdCare::publish_metrics() const {
  metrics::set(metrics::Gauge::kEtcdUsedBytes, impl_->used);
  metrics::set(metrics::Gauge::kEtcdQuotaBytes, impl_->options.quota_bytes);
}

bool EtcdCare::full() const { return impl_->room == Impl::kFull; }

std::uint64_t EtcdCare::used_bytes() const { return impl_->used; }

std::uint64_t EtcdCare::available_bytes() const {
  const Impl& c = *impl_;
  return full() || c.alarmed ? 0 : c.ceiling - std::min(c.ceiling, c.used);
}

// A user's call that cannot commit anyway is left to wait, or to fail, where all others do. It
// never waits for a compaction that this node cannot make.
bool EtcdCare::admit_deletion(std::uint64_t records, Deleter deleter) {
  Impl& c = *impl_;
  const bool can_compact = c.reachable && !c.options.external_compaction && !c.cannot_compact;
  if (deleter == Deleter::kUser && (c.used < c.ceiling || c.alarmed || !can_compact)) return true;
  return c.deletions.spend(records);
}

bool EtcdCare::paces_deletion() const { return impl_->deletions.applies(); }

void EtcdCare::settle() {
  rt::assert_in_fiber();
  Impl& c = *impl_;
  if (c.room == Impl::kUnsure) c.changed.wait([&c] { return c.room != Impl::kUnsure; });
}

}  // namespace etcfs::cluster
