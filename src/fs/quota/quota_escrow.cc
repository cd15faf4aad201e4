#include "fs/quota/quota_escrow.h"

#include <algorithm>
#include <mutex>

#include "fs/lifecycle/fanout.h"
#include "meta/schema/features.h"
#include "rt/wait_account.h"
#include "volume/catalog.h"

namespace etcfs::fs {
namespace {

using Kind = meta::VolumeKey::Kind;

constexpr std::int64_t kShare = 16;    // a raise takes this fraction of what is left
constexpr Nanos kScarceTime = 200ms;   // after a recall, a raise takes only what it needs
constexpr std::size_t kMaxFolded = 4;  // ended epochs per transaction
constexpr std::size_t kAdoptedAtOnce = 32;
constexpr Nanos kRepeatInterval = 2s, kAnnouncementTimeout = 1s, kModeTimeout = 500ms;
constexpr Nanos kReadTimeout = 5s, kReadPause = 50ms, kFirstPoll = 1ms, kLastPoll = 50ms;

meta::RangeOp prefix_range(const std::string& prefix) { return {prefix, meta::prefix_end(prefix)}; }

}  // namespace

// A volume's quota at one revision.
struct QuotaEscrow::State {
  struct Share {
    Amount usage, allowance, loosened;
    Revision first_seen{INT64_MAX}, allowance_modified;
    bool ended = false;
    std::optional<meta::Overwrite> overwrite;  // absent without an allowance
  };

  Revision revision, volume_modified, recall, folded_modified;
  Amount limit, folded;
  meta::Overwrite overwrite = meta::Overwrite::kRedirect;
  std::map<std::pair<NodeName, Epoch>, Share> shares;

  Result<void> add(const meta::VolumeKey& key, const meta::KeyValue& stored,
                   meta::Overwrite default_mode) {
    if (key.kind == Kind::kFoldedUsage) {
      ETCFS_TRY(folded, meta::decode_amount(stored.value));
      folded_modified = stored.mod_revision;
      return {};
    }
    Share& share = shares[{key.node, key.epoch}];
    share.first_seen = std::min(share.first_seen, stored.create_revision);
    if (key.kind == Kind::kUsage) {
      ETCFS_TRY(share.usage, meta::decode_amount(stored.value));
      return {};
    }
    ETCFS_TRY(const meta::Allowance allowance, meta::decode_allowance(stored.value));
    share.allowance = allowance.ceiling;
    share.loosened = allowance.loosened;
    share.allowance_modified = stored.mod_revision;
    share.overwrite = allowance.overwrite.value_or(default_mode);
    return {};
  }

  // What the limit leaves for one holder. New extents can take a usage beyond its allowance.
  std::int64_t left_for(const std::pair<NodeName, Epoch>& one, meta::Resource part) const {
    std::int64_t left = limit.*part - folded.*part;
    for (const auto& [holder, share] : shares) {
      if (holder == one) continue;
      left -= share.ended ? share.usage.*part : std::max(share.usage.*part, share.allowance.*part);
    }
    return left;
  }

  std::int64_t mapped_ceiling(const std::pair<NodeName, Epoch>& one, std::int64_t own) const {
    if (limit.metadata == 0) return own + kMappedCredit;
    std::int64_t ceiling = 2 * limit.metadata + kMappedCredit - folded.metadata;
    for (const auto& [holder, share] : shares)
      if (holder != one) ceiling -= share.usage.metadata;
    return std::min(ceiling, own + kMappedCredit);
  }
};

QuotaEscrow::QuotaEscrow(const Deps& deps)
    : d_(deps),
      keys_(deps.keys),
      watch_(
          deps.kv, deps.keys.all("recall"), meta::prefix_end(deps.keys.all("recall")),
          [this](const meta::WatchBatch& batch) {
            for (const meta::WatchEvent& event : batch.events) on_recall(event);
            if (!batch.events.empty()) d_.lifecycle.wake_workers();
          },
          [this] { d_.lifecycle.wake_workers(); }) {
  d_.ledger.on_free([this](VolumeId volume) {
    ++frees_;
    if (freed_.insert(volume).second) d_.lifecycle.wake_workers();
  });
}

// --- Reading

Result<QuotaEscrow::State> QuotaEscrow::read_once(VolumeId volume, Time deadline) const {
  const meta::TxnOutcome outcome = d_.kv.txn(
      {.success = {meta::RangeOp{keys_.volume(volume)}, meta::RangeOp{keys_.recall(volume)},
                   prefix_range(keys_.quota_records(volume)), prefix_range(d_.keys.all("epoch")),
                   meta::RangeOp{keys_.job(meta::JobKind::kReclaim, volume)}}},
      deadline);
  if (!outcome.done()) return Reason::kUnavailable;
  const auto records = [&outcome](std::size_t op) -> const std::vector<meta::KeyValue>& {
    return std::get<meta::RangeReply>(outcome.reply.ops.at(op).v).kvs;
  };
  if (records(0).empty()) return Reason::kStale;
  if (!records(4).empty()) d_.ledger.mark_removed(volume);
  ETCFS_TRY(const meta::Volume record, meta::decode_volume(records(0)[0].value));
  State state{.revision = outcome.reply.revision,
              .volume_modified = records(0)[0].mod_revision,
              .recall = records(1).empty() ? Revision{} : records(1)[0].mod_revision,
              .limit = record.limit,
              .overwrite = record.overwrite.value_or(d_.overwrite)};
  for (const meta::KeyValue& stored : records(2)) {
    const auto key = keys_.parse(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_CHECK(state.add(*key, stored, d_.overwrite));
  }
  for (const meta::KeyValue& stored : records(3)) {
    const auto node = d_.keys.parse_node("epoch", stored.key);
    const Epoch current = meta::decode_epoch(stored.value).value_or({});
    for (auto& [holder, share] : state.shares)
      if (holder.first == node) share.ended = holder.second < current;
  }
  return state;
}

Result<QuotaEscrow::State> QuotaEscrow::read(VolumeId volume) const {
  for (;; rt::sleep_for(kReadPause)) {
    ETCFS_CHECK(d_.reader.may_wait());
    Result<State> state = read_once(volume, rt::now() + kReadTimeout);
    if (state || state.error() != Reason::kUnavailable) return state;
  }
}

Result<QuotaEscrow::Usage> QuotaEscrow::usage(VolumeId volume, Time deadline) const {
  ETCFS_TRY(State state, read_once(volume, deadline));
  if (const auto own = d_.ledger.accounts().find(volume); own != d_.ledger.accounts().end())
    state.shares[self()].usage = own->second->charged();
  Amount used = state.folded;
  for (const auto& [holder, share] : state.shares) used = used + share.usage;
  return Usage{used, state.limit};
}

Result<void> QuotaEscrow::resume() {
  const volume::Catalog catalog(d_.kv, d_.keys, [this] { return d_.reader.may_wait(); });
  const auto take = [this](const meta::KeyValue& stored) -> Result<void> {
    const auto key = keys_.parse(stored.key);
    if (!key || key->node != d_.guard.node() || key->epoch != d_.guard.epoch()) return {};
    QuotaAccount& account = *d_.ledger.account(key->volume);
    if (key->kind == Kind::kUsage)
      account.usage = account.appended = meta::decode_amount(stored.value).value_or({});
    return {};
  };
  Result<void> scanned = Reason::kCompacted;
  while (!scanned && scanned.error() == Reason::kCompacted)
    scanned = catalog.scan(d_.keys.all("quota"), {}, take);
  ETCFS_CHECK(scanned);
  const std::vector<QuotaLedger::Accounts::value_type> accounts(d_.ledger.accounts().begin(),
                                                                d_.ledger.accounts().end());
  return try_fan_out(d_.lifecycle.fibers(), accounts.size(), kAdoptedAtOnce, [&](std::size_t i) {
    return adopt_allowance(accounts[i].first, *accounts[i].second);
  });
}

// A lowering of the previous process may still arrive, so the allowance is stored again as it is.
// That process has accepted its data under the overwrite mode in the allowance.
Result<void> QuotaEscrow::adopt_allowance(VolumeId volume, QuotaAccount& account) {
  for (std::optional<Revision> stored; !stored;) {
    Result<State> state = read(volume);
    if (!state) return d_.reader.may_wait();  // the volume is gone or damaged
    account.ceiling = state->shares[self()].allowance;
    account.mapped_ceiling = state->mapped_ceiling(self(), account.usage.metadata);
    const meta::Overwrite mode = state->shares[self()].overwrite.value_or(state->overwrite);
    const meta::Txn txn = store_allowance(volume, *state, account.ceiling, kAllResources, mode);
    ETCFS_TRY(stored, d_.writer.attempt(txn));
    if (stored) account.overwrite.mode = mode;
    if (mode != state->overwrite) outdated_modes_.insert(volume);
  }
  account.tight = {};
  return {};
}

// --- The allowance

Amount QuotaEscrow::raised_ceiling(const State& state, const QuotaAccount& account,
                                   Amount more) const {
  const Amount wanted = account.charged() + more;
  const bool recalled = account.recalled_at != Time{};
  const bool scarce = recalled && rt::now() < account.recalled_at + kScarceTime;
  Amount ceiling = account.ceiling;
  for (const meta::Resource part : meta::kResources) {
    const std::int64_t left = state.left_for(self(), part) - wanted.*part;
    const bool needed = account.lacks(part, more);
    if (state.limit.*part == 0)
      ceiling.*part = meta::kMaxLimit;
    else if (left < 0 && needed && rejoining())
      ceiling.*part = wanted.*part;
    else if (left < 0 && needed)
      return account.ceiling;
    else if (left >= 0 && (needed || !recalled))  // a spare part would cause the next recall
      ceiling.*part = std::max(ceiling.*part, wanted.*part + (scarce ? 0 : left / kShare));
  }
  return ceiling;
}

// A recall cannot help if no node has had room to spare since the last one. While a writeback
// commits, it charges its blocks twice, and so may exceed the ceiling.
QuotaEscrow::Room QuotaEscrow::room_for(const State& state, const QuotaAccount& account,
                                        Amount more) const {
  if (account.fits(more)) return Room::kEnough;
  if (account.charged().blocks > account.ceiling.blocks) return Room::kWithOthers;
  for (const meta::Resource part : meta::kResources) {
    const auto loosened = [&](const auto& item) {
      return !item.second.ended && item.second.loosened.*part >= account.drained.v;
    };
    if (account.drained != Revision{} && state.limit.*part != 0 && account.lacks(part, more) &&
        account.charged().*part + more.*part > state.left_for(self(), part) &&
        std::ranges::none_of(state.shares, loosened))
      return Room::kNone;
  }
  return Room::kWithOthers;
}

// The compare of recall/ keeps `state.revision` from being older than any recall before this put.
meta::Txn QuotaEscrow::store_allowance(VolumeId volume, const State& state, Amount ceiling,
                                       Amount loosened, meta::Overwrite mode) const {
  meta::Allowance allowance{ceiling};
  if (mode != d_.overwrite) allowance.overwrite = mode;
  if (const auto own = state.shares.find(self()); own != state.shares.end())
    allowance.loosened = own->second.loosened;
  for (const meta::Resource part : meta::kResources)
    if (loosened.*part != 0) allowance.loosened.*part = state.revision.v;
  const std::string allowances = keys_.allowances(volume);
  meta::Txn txn{.compares = {unchanged(keys_.volume(volume), state.volume_modified),
                             unchanged(keys_.recall(volume), state.recall),
                             unchanged(keys_.folded_usage(volume), state.folded_modified),
                             {.op = meta::Compare::Op::kLess,
                              .key = allowances,
                              .end = meta::prefix_end(allowances),
                              .number = state.revision.v + 1}},
                .success = {meta::PutOp{keys_.allowance(volume, d_.guard.node(), d_.guard.epoch()),
                                        meta::encode(allowance)}}};
  Amount folded = state.folded;
  std::size_t count = 0;
  for (const auto& [holder, share] : state.shares) {
    if (!share.ended || holder == self()) continue;
    if (count++ == kMaxFolded) break;
    folded = folded + share.usage;
    txn.success.emplace_back(meta::DeleteOp{keys_.usage(volume, holder.first, holder.second)});
    txn.success.emplace_back(meta::DeleteOp{keys_.allowance(volume, holder.first, holder.second)});
  }
  if (count > 0)
    txn.success.emplace_back(meta::PutOp{keys_.folded_usage(volume), meta::encode(folded)});
  return txn;
}

Result<void> QuotaEscrow::lower_ceiling(QuotaAccount& account, Revision recall) {
  const Amount charged = account.charged();
  account.freeing = account.unannounced();  // a caller may be waiting for that
  account.tight = kAllResources;
  account.ceiling = {std::min(account.ceiling.blocks, charged.blocks),
                     std::min(account.ceiling.inodes, charged.inodes), charged.metadata};
  // The usage in etcd must have fallen below the new ceiling before other nodes rely on it.
  ETCFS_CHECK(d_.stream.sync());
  account.answered = recall;
  account.unstored = true;
  return {};
}

Result<QuotaEscrow::Room> QuotaEscrow::update(VolumeId volume, Amount more) {
  const std::shared_ptr<QuotaAccount> account = d_.ledger.account(volume);
  const std::lock_guard one_at_a_time(account->updating);
  for (;;) {
    VolumeOverwrite& overwrite = account->overwrite;
    if (more != Amount{} && account->fits(more) && overwrite.mode) return Room::kEnough;
    ETCFS_TRY(const State state, read(volume));
    account->mapped_ceiling = state.mapped_ceiling(self(), account->usage.metadata);
    if (state.recall > account->answered) ETCFS_CHECK(lower_ceiling(*account, state.recall));
    const Amount ceiling =
        more == Amount{} ? account->ceiling : raised_ceiling(state, *account, more);
    const Amount loosened = account->unannounced() + (ceiling - account->ceiling);
    const bool sets_mode = overwrite.awaits_allowance();
    const meta::Overwrite mode = sets_mode ? state.overwrite : *overwrite.mode;
    if (mode != state.overwrite && overwrite.phase == VolumeOverwrite::Phase::kSteady &&
        outdated_modes_.insert(volume).second)
      d_.lifecycle.wake_workers();
    if (loosened == Amount{} && !account->unstored && !sets_mode)
      return room_for(state, *account, more);
    ETCFS_TRY(const auto stored,
              d_.writer.attempt(store_allowance(volume, state, ceiling, loosened, mode)));
    // After an unknown outcome etcd may hold more than this node uses, until the next recall.
    if (!stored) continue;
    account->ceiling = ceiling;
    account->unstored = false;
    if (sets_mode) overwrite = {.mode = mode};
    for (const meta::Resource part : meta::kResources)
      if (loosened.*part != 0) account->tight.*part = account->freeing.*part = 0;
    if (more == Amount{}) return Room::kEnough;
  }
}

Result<void> QuotaEscrow::obtain(VolumeId volume, Amount more) {
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  Revision first_recall;
  for (unsigned recalls = 0;; ++recalls) {
    ETCFS_TRY(const Room room, update(volume, more));
    if (d_.ledger.is_removed(volume)) return Reason::kVolumeRemoved;
    if (room == Room::kEnough) return {};
    if (room == Room::kNone) return Reason::kQuota;
    if (recalls == 2) break;
    if (recalls == 1) ETCFS_CHECK(d_.space.commit_pending_frees());
    ETCFS_TRY(const Revision recalled, run_recall(volume));
    if (recalls == 0) first_recall = recalled;
  }
  // Without the feature, there may be nodes that do not announce their frees.
  if (d_.limits.require_feature(meta::kFeatureMetadataQuota))
    d_.ledger.account(volume)->drained = first_recall;
  return Reason::kQuota;
}

// --- Announcements

void QuotaEscrow::announce(VolumeId volume) {
  const auto due = [&] {
    const auto found = d_.ledger.accounts().find(volume);
    return found != d_.ledger.accounts().end() && found->second->unannounced() != Amount{};
  };
  while (due()) {
    const Result<Room> stored = update(volume, {});
    if (stored) continue;
    if (stored.error() == Reason::kStale) d_.ledger.close(volume);
    break;
  }
  freed_.erase(volume);
  announced_.notify_all();
}

void QuotaEscrow::await_announcements(std::uint64_t mark) {
  if (mark == frees_) return;
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  announced_.wait_until(rt::now() + kAnnouncementTimeout, [this] { return freed_.empty(); });
}

// --- Recalls

Result<void> QuotaEscrow::recall(VolumeId volume) {
  ETCFS_CHECK(run_recall(volume));
  return {};
}

Result<void> QuotaEscrow::await_overwrite_mode(VolumeId volume, const GoOn& go_on) {
  ETCFS_CHECK(run_recall(volume, go_on));
  return {};
}

// The recall is repeated now and then, for a node whose watch has missed it.
Result<Revision> QuotaEscrow::run_recall(VolumeId volume, const GoOn& awaiting_mode) {
  const meta::Txn put{.compares = {exists(keys_.volume(volume))},
                      .success = {meta::PutOp{keys_.recall(volume)}}};
  std::optional<Revision> recalled;
  while (!recalled) {
    ETCFS_TRY(recalled, d_.writer.attempt(put));
    if (!recalled) ETCFS_CHECK(read(volume));
  }
  Time repeat_at = rt::now() + kRepeatInterval;
  for (Nanos pause = kFirstPoll;; pause = std::min(kLastPoll, pause + pause / 2)) {
    rt::sleep_for(pause);
    ETCFS_TRY(const State state, read(volume));
    const auto due = std::ranges::find_if(state.shares, [&](const auto& item) {
      const State::Share& share = item.second;
      const bool outdated = awaiting_mode && share.overwrite && share.overwrite != state.overwrite;
      return !share.ended &&
             (outdated || (share.first_seen < *recalled && share.allowance_modified < *recalled));
    });
    if (due == state.shares.end()) return *recalled;
    if (awaiting_mode) ETCFS_CHECK(awaiting_mode(due->first.first));
    if (rt::now() < repeat_at) continue;
    ETCFS_CHECK(d_.writer.attempt(put));
    repeat_at = rt::now() + kRepeatInterval;
  }
}

void QuotaEscrow::on_recall(const meta::WatchEvent& event) {
  const auto key = keys_.parse(event.kv.key);
  if (!key) return;
  if (d_.ledger.accounts().contains(key->volume))
    d_.ledger.account(key->volume)->recalled_at = rt::now();
  recalled_.insert(key->volume);
}

void QuotaEscrow::learn_overwrite_mode(VolumeId volume, Time deadline) {
  // Data that has been accepted before may lack the space for a redirect.
  if (d_.space.restoring()) return (void)update(volume, {});
  const std::shared_ptr<QuotaAccount> account = d_.ledger.account(volume);
  if (account->mode_awaited_until == Time{}) account->mode_awaited_until = rt::now() + kModeTimeout;
  if (recalled_.insert(volume).second) d_.lifecycle.wake_workers();
  announced_.wait_until(std::min(deadline, account->mode_awaited_until), [&] {
    return account->overwrite.mode || !d_.ledger.accounts().contains(volume);
  });
}

// An allowance without an account is a raise of the previous process that has arrived late.
Result<void> QuotaEscrow::answer(VolumeId volume) {
  if (!d_.ledger.accounts().contains(volume)) {
    ETCFS_TRY(const State state, read(volume));
    if (!state.shares.contains(self())) return {};
  }
  ETCFS_CHECK(update(volume, {}));
  return {};
}

void QuotaEscrow::run() {
  // The previous process has accepted data that the ledger does not count yet.
  while (d_.space.resuming())
    if (!d_.lifecycle.sleep_for(kReadPause)) return;
  while (d_.reader.may_wait()) {
    if (watch_.stale()) {
      if (!watch_.ensure_patiently([this] { return d_.reader.may_wait(); })) return;
      for (const auto& [volume, account] : d_.ledger.accounts()) recalled_.insert(volume);
    }
    while (!recalled_.empty()) {
      const VolumeId volume = recalled_.extract(recalled_.begin()).value();
      const Result<void> answered = answer(volume);
      if (!answered && answered.error() == Reason::kStale) d_.ledger.close(volume);
      announced_.notify_all();
    }
    for (const VolumeId volume : std::set(freed_)) announce(volume);
    d_.lifecycle.wait_for_work(
        [this] { return watch_.stale() || !recalled_.empty() || !freed_.empty(); });
  }
}

}  // namespace etcfs::fs
