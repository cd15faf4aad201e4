#include "cluster/scrub/records.h"

#include "meta/schema/forwarding.h"
#include "meta/schema/lock_master.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMostCleanups = 100'000;  // the next pass gets the rest

}  // namespace

Result<void> RecordSweep::run(Revision base) {
  const meta::Keys& keys = job_.keys();
  const auto visit = [&](const Records& page) { return check_page(page, base); };
  meta::RangeOp pins = under(job_.keys().all("pin"));
  pins.limit = kPinPage;
  ETCFS_CHECK(
      job_.sweep(meta::PagedRange(pins), [this](const Records& page) { return check_pins(page); }));
  std::string from = keys.prefix();
  for (const char* skipped : {"ballast", "d", "i", "pin", "x"}) {
    ETCFS_CHECK(job_.sweep(meta::PagedRange({from, keys.all(skipped), job_.page_keys()}), visit));
    from = meta::prefix_end(keys.all(skipped));
  }
  return job_.sweep(meta::PagedRange({from, meta::prefix_end(keys.prefix()), job_.page_keys()}),
                    visit);
}

// The device only grows, so reading super after the page cannot cause a finding.
Result<void> RecordSweep::check_pins(Records page) {
  ETCFS_TRY(const meta::RangeReply super, job_.read({job_.keys().super()}));
  for (meta::KeyValue& pin : page) {
    job_.pacer().step(pin.value.size());
    Records records = super.kvs;
    records.insert(records.begin(), std::move(pin));
    for (const check::Finding& finding :
         check_records(job_.keys(), records, {Code::kRecordCorrupt, Code::kKeyUnknown}))
      report_.add(finding);
  }
  return {};
}

// Epochs only grow, so reading them after the page cannot cause a finding.
Result<void> RecordSweep::check_page(Records page, Revision base) {
  const meta::Keys& keys = job_.keys();
  ETCFS_TRY(const meta::RangeReply epochs, job_.read(under(keys.all("epoch"))));
  for (const meta::KeyValue& kv : epochs.kvs)
    if (const auto node = keys.parse_node("epoch", kv.key))
      epochs_[*node] = meta::decode_epoch(kv.value).value_or({});
  for (const meta::KeyValue& kv : page) ETCFS_CHECK(check_record(kv, base));
  page.insert(page.end(), epochs.kvs.begin(), epochs.kvs.end());
  for (const check::Finding& finding :
       check_records(keys, page,
                     {Code::kRecordCorrupt, Code::kKeyUnknown, Code::kEpochUnknown,
                      Code::kLockConflict, Code::kAdvisoryConflict}))
    report_.add(finding);
  return {};
}

Result<void> RecordSweep::check_record(const meta::KeyValue& kv, Revision base) {
  const meta::Keys& keys = job_.keys();
  if (const auto n = keys.parse_arena(kv.key)) blocks_.note_arena(*n);
  if (const auto map = keys.parse_amap(kv.key)) blocks_.note_arena(map->arena);
  if (const auto freed = keys.parse_freed(kv.key)) blocks_.note_arena(freed->arena);
  if (kv.key.starts_with(keys.all("snapmap"))) return blocks_.add_manifest_part(kv);
  if (of_dead_epoch(kv)) {
    plan_cleanup(kv);
    return {};
  }
  std::optional<Ino> user = keys.parse_plock(kv.key);
  if (const auto hold = keys.parse_hold(kv.key)) {
    user = hold->ino;
    held_.insert(hold->ino);
  }
  if (kv.mod_revision > base) return {};
  if (user && meta::in_snapshots(*user)) {
    if (kv.value == meta::encode(meta::AdvisoryLocks{})) plan_cleanup(kv);
    return {};
  }
  if (user)
    return report_.verify({{kv.key}, {keys.inode(*user)}, under(keys.all("epoch"))},
                          {Code::kHoldWithoutInode});
  const auto orphan = keys.parse_orphan(kv.key);
  if (!orphan || volumes_.is_new(orphan->family())) return {};
  links_.mark_orphan(*orphan);
  if (!held_.contains(*orphan)) orphans_.push_back(*orphan);
  return report_.verify({{kv.key}, {keys.inode(*orphan)}},
                        {Code::kOrphanWithoutInode, Code::kOrphanLinked});
}

bool RecordSweep::dead(const NodeName& node, Epoch epoch) const {
  const auto current = epochs_.find(node);
  return current != epochs_.end() && epoch != Epoch{} && epoch < current->second;
}

bool RecordSweep::of_dead_epoch(const meta::KeyValue& kv) const {
  const meta::Keys& keys = job_.keys();
  if (const auto lock = keys.parse_lock(kv.key)) {
    // In-place marks guard against late writes. The lock service removes them after a flush.
    const auto record = meta::decode_lock(kv.value);
    return record && record->in_place.empty() && dead(lock->node, lock->epoch);
  }
  if (const auto want = keys.parse_want(kv.key)) return dead(want->node, want->epoch);
  if (const auto hold = keys.parse_hold(kv.key))
    return dead(hold->node, meta::decode_hold(kv.value).value_or({}));
  if (const auto receipt = meta::parse_receipt_key(keys, kv.key))
    return dead(receipt->node, receipt->epoch);
  if (const auto node = keys.parse_node("give", kv.key))
    return dead(*node, meta::decode_space_want(kv.value).value_or({}).epoch);
  if (const auto node = keys.parse_node("gave", kv.key))
    return dead(*node, meta::decode_space_answer(kv.value).value_or({}).epoch);
  if (const auto member = meta::parse_tenure_key(keys, kv.key))
    return dead(member->node, member->epoch);
  if (!keys.parse_plock(kv.key)) return false;
  const meta::AdvisoryLocks locks = meta::decode_advisory(kv.value).value_or({});
  if (locks.master) return false;  // the key has only a part of the list
  const auto is_dead = [this](const meta::AdvisoryLock& lock) {
    return dead(lock.node, lock.epoch);
  };
  return !locks.empty() && std::all_of(locks.held.begin(), locks.held.end(), is_dead) &&
         std::all_of(locks.waiting.begin(), locks.waiting.end(), is_dead);
}

void RecordSweep::plan_cleanup(const meta::KeyValue& kv) {
  if (cleanups_.size() == kMostCleanups) return;
  auto txn = std::make_shared<meta::Txn>();
  txn->compares.push_back({.key = kv.key, .number = kv.mod_revision.v});
  // Only the holder of a live file's lock may delete its advisory lock key.
  if (const auto file = job_.keys().parse_plock(kv.key); file && !meta::in_snapshots(*file))
    txn->success.emplace_back(meta::PutOp{kv.key, meta::encode(meta::AdvisoryLocks{})});
  else
    txn->success.emplace_back(meta::DeleteOp{kv.key});
  cleanups_.emplace_back(meta::TxnOp{std::move(txn)});
}

}  // namespace etcfs::cluster::scrub
