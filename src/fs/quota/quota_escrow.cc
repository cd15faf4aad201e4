#include "fs/quota/quota_escrow.h"

#include <algorithm>
#include <mutex>

#include "fs/lifecycle/fanout.h"
#include "meta/schema/features.h"
#include "rt/wait_account.h"
#include "volume/catalog.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kShare = 16;    // a raise takes this fraction of what is left
constexpr Nanos kScarceTime = 200ms;   // after a recall, a raise takes only what it needs
constexpr std::size_t kMaxFolded = 4;  // ended epochs per transaction
constexpr std::size_t kAdoptedAtOnce = 32;
// A node has keys for so many owners in any volume, or for one per so much of its metadata limit.
constexpr std::int64_t kLeastOwners = 4096, kMetadataPerOwner = 256;
constexpr Nanos kRepeatInterval = 2s, kAnnouncementTimeout = 1s, kModeTimeout = 500ms;
constexpr Nanos kReadTimeout = 5s, kReadPause = 50ms, kFirstPoll = 1ms, kLastPoll = 50ms;

meta::RangeOp prefix_range(const std::string& prefix) { return {prefix, meta::prefix_end(prefix)}; }

Result<void> scan_quota_keys(const QuotaEscrow::Deps& d, const std::string& prefix,
                             const std::function<void(const meta::KeyValue&)>& visit) {
  const volume::Catalog catalog(d.kv, d.keys, [&d] { return d.reader.may_wait(); });
  Result<void> scanned = Reason::kCompacted;
  while (!scanned && scanned.error() == Reason::kCompacted)
    scanned = catalog.scan(prefix, {}, [&visit](const meta::KeyValue& stored) {
      visit(stored);
      return Result<void>();
    });
  return scanned;
}

}  // namespace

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
  d_.ledger.on_free([this](const QuotaId& id) {
    ++frees_;
    if (freed_.insert(id).second) d_.lifecycle.wake_workers();
  });
}

// --- Reading

Result<QuotaEscrow::State> QuotaEscrow::read_once(const QuotaId& id, Time deadline) const {
  const meta::VolumeKeys volumes(d_.keys);
  const meta::Txn txn{
      .success = {meta::RangeOp{keys_.anchor(id)}, meta::RangeOp{keys_.recall(id)},
                  prefix_range(keys_.records(id)), prefix_range(d_.keys.all("epoch")),
                  meta::RangeOp{volumes.job(meta::JobKind::kReclaim, id.volume)},
                  meta::RangeOp{id.owner ? keys_.limit(id.volume, *id.owner)
                                         : volumes.job(meta::JobKind::kLoad, id.volume)}}};
  const meta::TxnOutcome outcome = d_.kv.txn(txn, deadline);
  if (!outcome.done()) return Reason::kUnavailable;
  const auto records = [&outcome](std::size_t op) -> const std::vector<meta::KeyValue>& {
    return std::get<meta::RangeReply>(outcome.reply.ops.at(op).v).kvs;
  };
  if (records(0).empty()) {
    // The node that adds a volume can use it before that step has committed.
    if (!id.owner && !records(5).empty()) return Reason::kUnavailable;
    if (id.owner)
      d_.ledger.count_owners(id.volume, meta::OwnerCounting::kStop, outcome.reply.revision);
    return Reason::kStale;
  }
  if (!records(4).empty()) d_.ledger.mark_removed(id.volume);
  State state{.revision = outcome.reply.revision,
              .anchor_modified = records(0)[0].mod_revision,
              .recall = records(1).empty() ? Revision{} : records(1)[0].mod_revision,
              .overwrite = d_.overwrite};
  ETCFS_CHECK(id.owner ? state.set_owner(records(0)[0], records(5))
                       : state.set_volume(records(0)[0]));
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

Result<QuotaEscrow::State> QuotaEscrow::read(const QuotaId& id) const {
  for (;; rt::sleep_for(kReadPause)) {
    ETCFS_CHECK(d_.reader.may_wait());
    Result<State> state = read_once(id, rt::now() + kReadTimeout);
    if (state || state.error() != Reason::kUnavailable) return state;
  }
}

Result<QuotaEscrow::Usage> QuotaEscrow::usage(const QuotaId& id, Time deadline) const {
  ETCFS_TRY(State state, read_once(id, deadline));
  if (const auto own = d_.ledger.find(id)) state.shares[self()].usage = own->charged();
  Amount used = state.folded;
  for (const auto& [holder, share] : state.shares) used = used + share.usage;
  return Usage{used, state.limit};
}

// A mark that comes or goes after this read has a job, which waits for this node.
Result<void> QuotaEscrow::load_marks() {
  return scan_quota_keys(d_, keys_.marks(), [this](const meta::KeyValue& stored) {
    if (const auto key = keys_.parse(stored.key))
      d_.ledger.count_owners(key->id.volume,
                             meta::decode_owner_mark(stored.value).value_or({}).counting(),
                             stored.mod_revision);
  });
}

Result<void> QuotaEscrow::resume() {
  const auto take = [this](const meta::KeyValue& stored) {
    const auto key = keys_.parse(stored.key);
    if (!key || key->node != d_.guard.node() || key->epoch != d_.guard.epoch()) return;
    if (key->id.owner && !d_.ledger.counts_owners(key->id.volume)) return;
    QuotaAccount& account = *d_.ledger.account(key->id);
    if (key->kind == meta::QuotaKey::Kind::kUsage)
      account.usage = account.appended = meta::decode_amount(stored.value).value_or({});
  };
  ETCFS_CHECK(scan_quota_keys(d_, d_.keys.all("quota"), take));
  if (d_.ledger.counts_any_owners())
    ETCFS_CHECK(scan_quota_keys(d_, d_.keys.all("ownquota"), take));
  const std::vector<QuotaLedger::Accounts::value_type> accounts(d_.ledger.accounts().begin(),
                                                                d_.ledger.accounts().end());
  return try_fan_out(d_.lifecycle.fibers(), accounts.size(), kAdoptedAtOnce, [&](std::size_t i) {
    return adopt_allowance(accounts[i].first, *accounts[i].second);
  });
}

// A lowering of the previous process may still arrive, so the allowance is stored again as it is.
// That process has accepted its data under the overwrite mode in the allowance.
Result<void> QuotaEscrow::adopt_allowance(const QuotaId& id, QuotaAccount& account) {
  for (std::optional<Revision> stored; !stored;) {
    Result<State> state = read(id);
    if (!state) return d_.reader.may_wait();  // the volume is gone or damaged
    account.ceiling = state->shares[self()].allowance;
    account.mapped_ceiling = state->mapped_ceiling(self(), account.usage.metadata);
    const meta::Overwrite mode = state->shares[self()].overwrite.value_or(state->overwrite);
    const meta::Txn txn = store_allowance(id, *state, account.ceiling, kAllResources, mode);
    ETCFS_TRY(stored, d_.writer.attempt(txn));
    if (stored) account.overwrite.mode = mode;
    account.overwrite.cluster_blocks = state->cluster_blocks;
    if (mode != state->overwrite) outdated_modes_.insert(id.volume);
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
meta::Txn QuotaEscrow::store_allowance(const QuotaId& id, const State& state, Amount ceiling,
                                       Amount loosened, meta::Overwrite mode) const {
  meta::Allowance allowance{ceiling};
  if (mode != d_.overwrite) allowance.overwrite = mode;
  if (const auto own = state.shares.find(self()); own != state.shares.end())
    allowance.loosened = own->second.loosened;
  for (const meta::Resource part : meta::kResources)
    if (loosened.*part != 0) allowance.loosened.*part = state.revision.v;
  const std::string allowances = keys_.allowances(id);
  meta::Txn txn{.compares = {unchanged(keys_.anchor(id), state.anchor_modified),
                             unchanged(keys_.recall(id), state.recall),
                             unchanged(keys_.folded_usage(id), state.folded_modified),
                             {.op = meta::Compare::Op::kLess,
                              .key = allowances,
                              .end = meta::prefix_end(allowances),
                              .number = state.revision.v + 1}},
                .success = {meta::PutOp{keys_.allowance(id, d_.guard.node(), d_.guard.epoch()),
                                        meta::encode(allowance)}}};
  Amount folded = state.folded;
  std::size_t count = 0;
  for (const auto& [holder, share] : state.shares) {
    if (!share.ended || holder == self() || !state.complete) continue;
    if (count++ == kMaxFolded) break;
    folded = folded + share.usage;
    txn.success.emplace_back(meta::DeleteOp{keys_.usage(id, holder.first, holder.second)});
    txn.success.emplace_back(meta::DeleteOp{keys_.allowance(id, holder.first, holder.second)});
  }
  if (count > 0)
    txn.success.emplace_back(meta::PutOp{keys_.folded_usage(id), meta::encode(folded)});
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

// Data that was accepted before the owners were counted has no allowance, so other nodes would
// overlook it. The count recalls the volume before any limit applies.
Result<void> QuotaEscrow::cover_owners(VolumeId volume) {
  std::vector<QuotaId> uncovered;
  for (const auto& [id, account] : d_.ledger.owner_accounts(volume))
    if (account->charged().blocks > account->ceiling.blocks) uncovered.push_back(id);
  for (const QuotaId& id : uncovered)
    if (d_.ledger.find(id) && !update(id, {.blocks = 1})) ETCFS_CHECK(d_.reader.may_wait());
  return {};
}

Result<QuotaEscrow::Room> QuotaEscrow::update(const QuotaId& id, Amount more) {
  const std::shared_ptr<QuotaAccount> account = d_.ledger.account(id);
  const std::lock_guard one_at_a_time(account->updating);
  for (;;) {
    VolumeOverwrite& overwrite = account->overwrite;
    if (more != Amount{} && account->fits(more) && overwrite.mode) return Room::kEnough;
    ETCFS_TRY(const State state, read(id));
    if (id.owner && d_.ledger.find(id) != account) return Reason::kStale;  // the counting has ended
    account->mapped_ceiling = state.mapped_ceiling(self(), account->usage.metadata);
    if (state.recall > account->answered) {
      if (!id.owner) ETCFS_CHECK(cover_owners(id.volume));
      ETCFS_CHECK(lower_ceiling(*account, state.recall));
    }
    const Amount ceiling =
        more == Amount{} ? account->ceiling : raised_ceiling(state, *account, more);
    const Amount loosened = account->unannounced() + (ceiling - account->ceiling);
    overwrite.cluster_blocks = state.cluster_blocks;
    const bool sets_mode = overwrite.awaits_allowance();
    const meta::Overwrite mode = sets_mode ? state.overwrite : *overwrite.mode;
    if (mode != state.overwrite && overwrite.phase == VolumeOverwrite::Phase::kSteady &&
        outdated_modes_.insert(id.volume).second)
      d_.lifecycle.wake_workers();
    if (loosened == Amount{} && !account->unstored && !sets_mode)
      return room_for(state, *account, more);
    ETCFS_TRY(const auto stored,
              d_.writer.attempt(store_allowance(id, state, ceiling, loosened, mode)));
    // After an unknown outcome etcd may hold more than this node uses, until the next recall.
    if (!stored) continue;
    account->ceiling = ceiling;
    account->unstored = false;
    if (sets_mode) overwrite = {.mode = mode, .cluster_blocks = state.cluster_blocks};
    for (const meta::Resource part : meta::kResources)
      if (loosened.*part != 0) account->tight.*part = account->freeing.*part = 0;
    if (more == Amount{}) return Room::kEnough;
  }
}

// The keys of owners are not charged as metadata, and a loop of chown calls could fill etcd.
Result<void> QuotaEscrow::admit_owner(const QuotaId& id) const {
  if (d_.ledger.find(id) || rejoining()) return {};
  const std::int64_t owners = std::ranges::distance(d_.ledger.owner_accounts(id.volume));
  if (owners < kLeastOwners) return {};
  ETCFS_TRY(const State state, read(id.volume));
  if (state.limit.metadata != 0 && owners >= state.limit.metadata / kMetadataPerOwner)
    return Reason::kQuota;
  return d_.limits.full() ? Reason::kMetadataFull : Result<void>();
}

Result<void> QuotaEscrow::obtain(const QuotaId& id, Amount more) {
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  if (!id.owner) return obtain_one(id, more);
  ETCFS_CHECK(admit_owner(id));
  while (!d_.ledger.owner_fits(id, more)) {
    const Result<void> obtained = obtain_one(id, more);
    if (!obtained && obtained.error() != Reason::kStale) return obtained;
  }
  return {};
}

Result<void> QuotaEscrow::obtain_all(const QuotaScope& scope, Amount more, std::int64_t owned) {
  while (const std::optional id = d_.ledger.lacking(scope, more, owned))
    ETCFS_CHECK(obtain(*id, id->owner ? owner_part(more, owned) : more));
  return {};
}

bool QuotaEscrow::may_overdraw(const QuotaScope& scope, Amount more, Time deadline) {
  const auto allows = [&](const QuotaId& id) {
    constexpr auto kOverdraft = static_cast<std::int64_t>(kOverdraftBytes / kBlockBytes);
    const Result<Usage> found = usage(id, deadline);
    return found && (found->limit.blocks == 0 ||
                     found->used.blocks + more.blocks <= found->limit.blocks + kOverdraft);
  };
  if (!d_.ledger.admits_mapped_overwrite(scope.volume) || !allows(scope.volume)) return false;
  return !d_.ledger.counts_owners(scope.volume) ||
         std::ranges::all_of(scope.owners(), [&](const QuotaId& id) {
           return d_.ledger.owner_fits(id, owner_part(more, 0)) || allows(id);
         });
}

Result<void> QuotaEscrow::obtain_one(const QuotaId& id, Amount more) {
  Revision first_recall;
  for (unsigned recalls = 0;; ++recalls) {
    ETCFS_TRY(const Room room, update(id, more));
    if (d_.ledger.is_removed(id.volume)) return Reason::kVolumeRemoved;
    if (room == Room::kEnough) return {};
    if (room == Room::kNone) return Reason::kQuota;
    if (recalls == 2) break;
    if (recalls == 1) ETCFS_CHECK(d_.space.commit_pending_frees());
    ETCFS_TRY(const Revision recalled, run_recall(id));
    if (recalls == 0) first_recall = recalled;
  }
  // Without the feature, there may be nodes that do not announce their frees.
  if (d_.limits.require_feature(meta::kFeatureMetadataQuota))
    if (const auto account = d_.ledger.find(id)) account->drained = first_recall;
  return Reason::kQuota;
}

// --- Announcements

// The read that misses a mark has closed the accounts of its owners.
void QuotaEscrow::close_if_gone(const QuotaId& id, Reason error) {
  if (error == Reason::kStale && !id.owner) d_.ledger.close(id.volume);
}

void QuotaEscrow::announce(const QuotaId& id) {
  const auto due = [&] {
    const auto account = d_.ledger.find(id);
    return account && account->unannounced() != Amount{};
  };
  while (due()) {
    const Result<Room> stored = update(id, {});
    if (stored) continue;
    close_if_gone(id, stored.error());
    break;
  }
  freed_.erase(id);
  announced_.notify_all();
}

void QuotaEscrow::await_announcements(std::uint64_t mark) {
  if (mark == frees_) return;
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  announced_.wait_until(rt::now() + kAnnouncementTimeout, [this] { return freed_.empty(); });
}

// --- Recalls

Result<void> QuotaEscrow::recall(const QuotaId& id) {
  ETCFS_CHECK(run_recall(id));
  return {};
}

Result<void> QuotaEscrow::await_overwrite_mode(VolumeId volume, const GoOn& go_on) {
  ETCFS_CHECK(run_recall(volume, go_on));
  return {};
}

// The recall is repeated now and then, for a node whose watch has missed it.
Result<Revision> QuotaEscrow::run_recall(const QuotaId& id, const GoOn& awaiting_mode) {
  const meta::Txn put{.compares = {exists(keys_.anchor(id))},
                      .success = {meta::PutOp{keys_.recall(id)}}};
  std::optional<Revision> recalled;
  while (!recalled) {
    ETCFS_TRY(recalled, d_.writer.attempt(put));
    if (!recalled) ETCFS_CHECK(read(id));
  }
  Time repeat_at = rt::now() + kRepeatInterval;
  for (Nanos pause = kFirstPoll;; pause = std::min(kLastPoll, pause + pause / 2)) {
    rt::sleep_for(pause);
    ETCFS_TRY(const State state, read(id));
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
  const auto account = d_.ledger.find(key->id);
  if (account) account->recalled_at = rt::now();
  if (account || !key->id.owner || d_.ledger.counts_owners(key->id.volume))
    recalled_.insert(key->id);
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
Result<void> QuotaEscrow::answer(const QuotaId& id) {
  if (!d_.ledger.accounts().contains(id)) {
    ETCFS_TRY(const State state, read(id));
    if (!state.shares.contains(self())) return {};
  }
  ETCFS_CHECK(update(id, {}));
  return {};
}

void QuotaEscrow::run() {
  // The previous process has accepted data that the ledger does not count yet.
  while (d_.space.resuming())
    if (!d_.lifecycle.sleep_for(kReadPause)) return;
  while (d_.reader.may_wait()) {
    if (watch_.stale()) {
      if (!watch_.ensure_patiently([this] { return d_.reader.may_wait(); })) return;
      for (const auto& [id, account] : d_.ledger.accounts()) recalled_.insert(id);
    }
    while (!recalled_.empty()) {
      const QuotaId id = recalled_.extract(recalled_.begin()).value();
      if (const Result<void> answered = answer(id); !answered) close_if_gone(id, answered.error());
      announced_.notify_all();
    }
    for (const QuotaId& id : std::set(freed_)) announce(id);
    d_.lifecycle.wait_for_work(
        [this] { return watch_.stale() || !recalled_.empty() || !freed_.empty(); });
  }
}

}  // namespace etcfs::fs
