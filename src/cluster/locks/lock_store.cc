#include "cluster/locks/lock_store.h"

#include <algorithm>
#include <utility>

#include "base/assert.h"
#include "base/log.h"

namespace etcfs::cluster::locks {
namespace {

constexpr Nanos kCallTimeout = 2s, kScanTimeout = 5s;
constexpr std::int64_t kScanPageKeys = 1000;
constexpr std::size_t kViewReads = 3;  // the epoch, the records and the requests

meta::RangeOp prefix_range(const std::string& prefix, std::int64_t limit = 0) {
  return {prefix, meta::prefix_end(prefix), limit};
}

// Holds if no key of the range was written after `revision`; for 0, if there is no key.
meta::Compare none_newer(std::string key, std::string end, Revision revision) {
  return {.op = meta::Compare::Op::kLess,
          .key = std::move(key),
          .end = std::move(end),
          .number = revision.v + 1};
}

meta::Compare none_newer(const std::string& prefix, Revision revision) {
  return none_newer(prefix, meta::prefix_end(prefix), revision);
}

meta::Compare unchanged(const std::string& key, Revision modified) {
  return {.key = key, .number = modified.v};
}

// etcd also reports "no space" for the transaction that crossed its quota, which it has applied.
bool perhaps_applied(const meta::TxnOutcome& outcome) {
  return outcome.kind == meta::TxnOutcome::Kind::kUnknown ||
         outcome.reason == Reason::kMetadataFull;
}

const meta::RangeReply* range_at(const meta::TxnReply& reply, std::size_t position) {
  if (position >= reply.ops.size()) return nullptr;
  return std::get_if<meta::RangeReply>(&reply.ops[position].v);
}

RecordId id_of(const meta::Keys::HolderKey& key) { return {{key.node, key.epoch}, key.serial}; }

std::optional<Record> decode_record(const meta::KeyValue& kv) {
  Result<meta::LockRecord> stored = meta::decode_lock(kv.value);
  if (!stored) return std::nullopt;
  return Record{modes_of(*stored), FileModes::of(stored->in_place), kv.mod_revision,
                std::move(stored->note), stored->borrower};
}

Record decode_or_assume_exclusive(const meta::KeyValue& kv) {
  if (std::optional<Record> record = decode_record(kv)) return std::move(*record);
  ETCFS_LOG_WARN("a lock record does not decode and counts as exclusive; run etcfsctl check",
                 log::field("key", kv.key));
  return {{LockMode::kExclusive, LockMode::kExclusive}, LockMode::kExclusive, kv.mod_revision};
}

Request decode_request(const meta::KeyValue& kv) {
  if (const Result<meta::LockRecord> stored = meta::decode_lock(kv.value))
    return {modes_of(*stored), stored->serial, kv.create_revision,
            kv.mod_revision,   stored->basis,  stored->note};
  return {{LockMode::kExclusive, LockMode::kExclusive}, 0, kv.create_revision, kv.mod_revision};
}

}  // namespace

LockStore::LockStore(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                     Membership& membership, const GrantLoader& loader, std::int64_t load_limit,
                     std::size_t txn_ops, std::function<void()> on_fenced)
    : kv_(kv),
      keys_(keys),
      guard_(guard),
      membership_(membership),
      loader_(loader),
      load_limit_(load_limit),
      on_fenced_(std::move(on_fenced)),
      self_{guard.node(), guard.epoch()},
      batcher_(kv, txn_ops) {}

LockStore::Reply LockStore::claim_if_uncontended(const Claim& claim, Revision since,
                                                 const std::optional<Request>& fallback) {
  meta::Txn txn;
  txn.compares = {guard_.compare(), none_newer(keys_.family_locks(claim.family), since),
                  none_newer(keys_.family_wants(claim.family), since)};
  const Loads loads = add_claim(txn.success, claim);
  if (fallback) {
    auto request = std::make_shared<meta::Txn>();
    request->compares = {guard_.compare()};  // the failure branch also runs for a fenced node
    request->success.emplace_back(put_request(claim.family, *fallback));
    txn.failure.emplace_back(meta::TxnOp{std::move(request)});
  }
  add_view_reads(txn.failure, claim.family);
  return send_claim(claim.family, std::move(txn), loads);
}

LockStore::Reply LockStore::claim_if_unchanged(const Claim& claim, Revision read_at,
                                               std::span<const RecordId> stale) {
  meta::Txn txn;
  txn.compares = {guard_.compare(), none_newer(keys_.family_locks(claim.family), read_at)};
  const Loads loads = add_claim(txn.success, claim);
  if (!claim.keeps_request)
    txn.success.emplace_back(meta::DeleteOp{request_key(claim.family, self_), {}});
  for (const RecordId& id : stale)
    txn.success.emplace_back(meta::DeleteOp{record_key(claim.family, id), {}});
  add_view_reads(txn.failure, claim.family);
  return send_claim(claim.family, std::move(txn), loads);
}

Result<std::map<Family, LockStore::Reply>> LockStore::claim_unused(std::span<const Claim> claims) {
  meta::Txn txn{.compares = {guard_.compare()}, .failure = {guard_.read()}};
  std::vector<Loads> loads;
  for (const Claim& claim : claims) {
    auto nested = std::make_shared<meta::Txn>();  // so that a busy family fails alone
    nested->compares = {none_newer(keys_.family_locks(claim.family), {}),
                        none_newer(keys_.family_wants(claim.family), {})};
    loads.push_back(add_claim(nested->success, claim));
    txn.success.emplace_back(meta::TxnOp{std::move(nested)});
  }
  const Time begin = rt::now();
  const meta::TxnOutcome outcome = send(txn);
  if (!outcome.done()) {
    if (perhaps_applied(outcome))
      for (const Claim& claim : claims) mark_suspect(claim.family);
    return outcome.reason;
  }
  std::map<Family, Reply> claimed;
  if (!outcome.reply.succeeded) {
    check_epoch(outcome.reply, 0);
    return claimed;
  }
  for (std::size_t i = 0; i < claims.size() && i < outcome.reply.ops.size(); ++i) {
    const auto* nested = std::get_if<std::shared_ptr<meta::TxnReply>>(&outcome.reply.ops[i].v);
    if (!nested || !*nested || !(*nested)->succeeded) continue;
    claimed[claims[i].family] = {.kind = Reply::Kind::kClaimed,
                                 .at = outcome.reply.revision,
                                 .latency = rt::now() - begin,
                                 .data = loads[i].extract((*nested)->ops)};
  }
  return claimed;
}

LockStore::Reply LockStore::read(Family family, const LockModes& held, const LockModes& expected,
                                 Revision not_before) {
  meta::Txn txn{.as_of = not_before};
  add_view_reads(txn.success, family);
  const Loads loads = expected == held ? Loads{} : add_loads(txn.success, family, held, expected);
  const Time begin = rt::now();
  meta::TxnOutcome outcome = send_batched(std::move(txn));
  if (!outcome.done()) return fail(outcome, std::nullopt);
  Reply reply = decode_view(outcome.reply, 0);
  if (reply.kind == Reply::Kind::kFailed) return reply;
  reply.latency = rt::now() - begin;
  reply.data = loads.extract(outcome.reply.ops);
  return reply;
}

LockStore::Reply LockStore::send_request(Family family, const Request& request) {
  meta::Txn txn{.compares = {guard_.compare()}, .failure = {guard_.read()}};
  txn.success.emplace_back(put_request(family, request));
  add_view_reads(txn.success, family);
  const meta::TxnOutcome outcome = send_batched(std::move(txn));
  if (!outcome.done()) return fail(outcome, family);  // a late request may be granted unnoticed
  if (outcome.reply.succeeded) return decode_view(outcome.reply, 1);
  check_epoch(outcome.reply, 0);
  return {};
}

std::optional<std::size_t> LockStore::withdraw_request(Family family) {
  const meta::RangeOp own_grants{record_key(family, {self_}) + '/',
                                 record_key(family, {self_, kMarksSerial})};
  const meta::TxnOutcome outcome = send(
      {.compares = {guard_.compare()},
       .success = {meta::DeleteOp{request_key(family, self_), {}}, guard_.read(), own_grants}});
  if (!outcome.done()) {
    mark_suspect(family);
    return std::nullopt;
  }
  if (const meta::RangeReply* grants = range_at(outcome.reply, 2)) return grants->kvs.size();
  return std::nullopt;
}

void LockStore::delete_request_if_unchanged(Family family, Revision modified) {
  const std::string key = request_key(family, self_);
  (void)send({.compares = {guard_.compare(), unchanged(key, modified)},
              .success = {meta::DeleteOp{key, {}}}});
}

bool LockStore::delete_keys(std::span<const std::string> stale_keys) {
  meta::Txn txn{.compares = {guard_.compare()}, .failure = {guard_.read()}};
  for (const std::string& key : stale_keys) txn.success.emplace_back(meta::DeleteOp{key, {}});
  const meta::TxnOutcome outcome = send(txn);
  if (!outcome.done()) return false;
  if (!outcome.reply.succeeded) check_epoch(outcome.reply, 0);
  return outcome.reply.succeeded;
}

Result<std::vector<LockStore::StoredRecord>> LockStore::read_own_records(Family family) {
  const meta::TxnOutcome outcome =
      send({.success = {guard_.read(), prefix_range(record_key(family, {self_}))}});
  if (!outcome.done()) return outcome.reason;
  if (!check_epoch(outcome.reply, 0)) return Reason::kFenced;
  const meta::RangeReply* records = range_at(outcome.reply, 1);
  if (!records) return Reason::kUnknown;
  return decode_records(*records);
}

Result<LockModes> LockStore::read_own_modes(Family family) {
  ETCFS_TRY(const meta::RangeReply reply,
            kv_.range(prefix_range(record_key(family, {self_})), {}, rt::now() + kCallTimeout));
  LockModes modes;
  for (const meta::KeyValue& kv : reply.kvs)
    if (const auto record = decode_record(kv)) modes = merge(modes, record->modes);
  return modes;
}

meta::PagedRange LockStore::begin_scan() const {
  return meta::PagedRange(prefix_range(keys_.all("lock"), kScanPageKeys));
}

Result<std::vector<LockStore::StoredRecord>> LockStore::read_page(meta::PagedRange& scan) {
  ETCFS_TRY(const meta::RangeReply page, kv_.range(scan.request(), {}, rt::now() + kScanTimeout));
  scan.advance(page);
  return decode_records(page);
}

Result<LockStore::AllRequests> LockStore::read_all_requests(Time deadline) {
  ETCFS_TRY(const meta::RangeReply reply, kv_.range(prefix_range(keys_.all("want")), {}, deadline));
  AllRequests all{.at = reply.revision};
  for (const meta::KeyValue& kv : reply.kvs)
    if (const auto key = keys_.parse_want(kv.key))
      all.families[key->family][id_of(*key).holder] = decode_request(kv);
  return all;
}

LockStore::Watch LockStore::request_watch(std::function<void(const RequestChange&)> on_change,
                                          Watch::OnStale on_stale) {
  auto decode = [this, on_change = std::move(on_change)](const meta::WatchBatch& batch) {
    for (const auto& [type, kv] : batch.events) {
      const auto key = keys_.parse_want(kv.key);
      if (!key) continue;
      RequestChange change{key->family, id_of(*key).holder, std::nullopt, kv.mod_revision};
      if (type == meta::WatchEvent::Type::kPut) change.request = decode_request(kv);
      on_change(change);
    }
  };
  const meta::RangeOp range = prefix_range(keys_.all("want"));
  return {kv_, range.key, range.end, std::move(decode), std::move(on_stale)};
}

Result<std::unique_ptr<LockStore::Watch>> LockStore::watch_records(
    Family family, std::function<void(std::vector<RecordChange>, Revision)> on_batch,
    Watch::OnStale on_stale) {
  auto decode = [this, on_batch = std::move(on_batch)](const meta::WatchBatch& batch) {
    std::vector<RecordChange> changes;
    for (const auto& [type, kv] : batch.events) {
      const auto key = keys_.parse_lock(kv.key);
      if (!key) continue;
      changes.push_back({id_of(*key), std::nullopt, kv.mod_revision});
      if (type == meta::WatchEvent::Type::kPut)
        changes.back().record = decode_or_assume_exclusive(kv);
    }
    on_batch(std::move(changes), batch.revision);
  };
  const meta::RangeOp range = prefix_range(keys_.family_locks(family));
  auto watch =
      std::make_unique<Watch>(kv_, range.key, range.end, std::move(decode), std::move(on_stale));
  ETCFS_CHECK(watch->ensure(rt::now() + kCallTimeout));
  return watch;
}

void LockStore::stage_record(meta::Step& step, Family family, const LockModes& modes,
                             std::span<const Serial> replaced_grants) const {
  if (modes.none())
    step.erase(record_key(family, {self_}));
  else
    step.put(record_key(family, {self_}), meta::encode(record_of(modes)));
  for (Serial serial : replaced_grants) step.erase(record_key(family, {self_, serial}));
}

void LockStore::stage_withdrawal(meta::Step& step, Family family,
                                 std::span<const Serial> grants) const {
  step.erase(request_key(family, self_));
  for (Serial serial : grants) step.erase(record_key(family, {self_, serial}));
}

void LockStore::stage_borrowers_record(meta::Step& step, Family family,
                                       const LockModes& claimed) const {
  meta::LockRecord record = record_of(claimed);
  record.borrower = true;
  step.put(record_key(family, {self_}), meta::encode(record));
}

void LockStore::stage_marks(meta::Step& step, Family family, const FileModes& marks) const {
  if (marks.none()) return step.erase(record_key(family, {self_, kMarksSerial}));
  meta::LockRecord record;
  record.in_place = marks.ranges();
  step.put(record_key(family, {self_, kMarksSerial}), meta::encode(record));
}

void LockStore::stage_request(meta::Step& step, Family family, const Request& request) const {
  meta::PutOp put = put_request(family, request);
  step.put(std::move(put.key), std::move(put.value));  // a step cannot carry the lease
}

void LockStore::stage_grant(meta::Step& step, Family family, const Grant& grant, std::string note,
                            std::span<const Serial> own_grants) const {
  const std::string key = request_key(family, grant.receiver);
  meta::LockRecord record = record_of(grant.modes);
  record.note = std::move(note);
  auto txn = std::make_shared<meta::Txn>();
  txn->compares = {unchanged(key, grant.request.modified)};
  if (grant.guarded) add_guard(*txn, family, grant, own_grants);
  txn->success = {
      meta::PutOp{record_key(family, {grant.receiver, grant.request.serial}), meta::encode(record)},
      meta::DeleteOp{key, {}}};
  step.conditional.push_back(std::move(txn));
}

void LockStore::stage_answer(meta::Step& step, Family family, const HolderId& requester,
                             const Request& query, std::string answer) const {
  const std::string key = request_key(family, requester);
  meta::LockRecord record = record_of({}, query.serial);
  record.note = std::move(answer);
  step.conditional.push_back(
      std::make_shared<meta::Txn>(meta::Txn{.compares = {unchanged(key, query.modified)},
                                            .success = {meta::PutOp{key, meta::encode(record)}}}));
}

// Every range between the permitted keys must be empty. A grant that this node has not accepted yet
// counts as a third holder, because the release does not know its modes. The receiver must have
// gained nothing since its request, or it could pass the same lock on without a guard.
void LockStore::add_guard(meta::Txn& txn, Family family, const Grant& grant,
                          std::span<const Serial> own_grants) const {
  const std::string receivers = record_key(family, {grant.receiver});
  txn.compares.push_back(
      none_newer(receivers, std::min(grant.request.basis, grant.request.modified)));
  std::map<std::string, std::string> permitted{{receivers, meta::prefix_end(receivers)}};
  const auto permit = [&](Serial serial) {
    const std::string key = record_key(family, {self_, serial});
    permitted.emplace(key, key + '\0');
  };
  permit(kMainSerial);
  permit(kMarksSerial);
  std::ranges::for_each(own_grants, permit);
  const std::string all = keys_.family_locks(family);
  std::string from = all;
  for (const auto& [first, end] : permitted)
    txn.compares.push_back(none_newer(std::exchange(from, end), first, {}));
  txn.compares.push_back(none_newer(from, meta::prefix_end(all), {}));
}

std::string LockStore::request_key(Family family, const HolderId& requester) const {
  return keys_.want(family, requester.node, requester.epoch);
}

std::string LockStore::record_key(Family family, const RecordId& id) const {
  if (id.serial == kMainSerial) return keys_.lock(family, id.holder.node, id.holder.epoch);
  return keys_.grant(family, id.holder.node, id.holder.epoch, id.serial);
}

meta::PutOp LockStore::put_request(Family family, const Request& request) const {
  meta::LockRecord record = record_of(request.modes, request.serial);
  record.basis = request.basis;
  record.note = request.note;
  return {request_key(family, self_), meta::encode(record), membership_.lease()};
}

LockStore::Loads LockStore::add_loads(std::vector<meta::KvOp>& ops, Family family,
                                      const LockModes& held, const LockModes& target) const {
  Loads loads{.first = ops.size()};
  for (GrantLoader::Read& read : loader_.reads(family, held, target, load_limit_)) {
    loads.tags.push_back(read.tag);
    ops.emplace_back(std::move(read.range));
  }
  return loads;
}

GrantData LockStore::Loads::extract(std::vector<meta::OpReply>& replies) const {
  ETCFS_ASSERT(first + tags.size() <= replies.size());
  GrantData data;
  data.ranges.resize(tags.size());
  for (std::size_t i = 0; i < tags.size(); ++i) {
    data.ranges[i].tag = tags[i];
    if (auto* reply = std::get_if<meta::RangeReply>(&replies[first + i].v))
      data.ranges[i].reply = std::move(*reply);
  }
  return data;
}

LockStore::Loads LockStore::add_claim(std::vector<meta::KvOp>& ops, const Claim& claim) const {
  ops.emplace_back(
      meta::PutOp{record_key(claim.family, {self_}), meta::encode(record_of(claim.target))});
  for (Serial serial : claim.grants)
    ops.emplace_back(meta::DeleteOp{record_key(claim.family, {self_, serial}), {}});
  return add_loads(ops, claim.family, claim.held, claim.target);
}

void LockStore::add_view_reads(std::vector<meta::KvOp>& ops, Family family) const {
  ops.emplace_back(guard_.read());
  ops.emplace_back(prefix_range(keys_.family_locks(family)));
  ops.emplace_back(prefix_range(keys_.family_wants(family)));
}

meta::TxnOutcome LockStore::send(const meta::Txn& txn) {
  return kv_.txn(txn, rt::now() + kCallTimeout);
}

meta::TxnOutcome LockStore::send_batched(meta::Txn txn) {
  return batcher_.send(std::move(txn), rt::now() + kCallTimeout);
}

// The failure branch of `txn` must end with the reads of a view.
LockStore::Reply LockStore::send_claim(Family family, meta::Txn txn, const Loads& loads) {
  const Time begin = rt::now();
  const std::size_t view_position = txn.failure.size() - kViewReads;
  meta::TxnOutcome outcome = send_batched(std::move(txn));
  if (!outcome.done()) return fail(outcome, family);
  if (!outcome.reply.succeeded) return decode_view(outcome.reply, view_position);
  return {.kind = Reply::Kind::kClaimed,
          .at = outcome.reply.revision,
          .latency = rt::now() - begin,
          .data = loads.extract(outcome.reply.ops)};
}

LockStore::Reply LockStore::fail(const meta::TxnOutcome& outcome, std::optional<Family> written) {
  if (perhaps_applied(outcome)) {
    if (written) mark_suspect(*written);
  } else if (outcome.reason == Reason::kNotFound) {
    membership_.lease_gone(membership_.lease());  // etcd does not know the request's lease
  } else if (!std::exchange(refusal_logged_, true)) {
    ETCFS_LOG_WARN("etcd refuses lock transactions; retrying",
                   log::field("reason", reason_name(outcome.reason)));
  }
  return {};
}

// Checks the reply to Guard::read(). Returns false if this node is fenced.
bool LockStore::check_epoch(const meta::TxnReply& reply, std::size_t position) {
  const meta::RangeReply* stored = range_at(reply, position);
  if (!stored || guard_.holds(*stored)) return true;
  on_fenced_();
  return false;
}

LockStore::Reply LockStore::decode_view(const meta::TxnReply& reply, std::size_t first) {
  const meta::RangeReply* records = range_at(reply, first + 1);
  const meta::RangeReply* requests = range_at(reply, first + 2);
  if (!check_epoch(reply, first) || !records || !requests) return {};
  Reply out{.kind = Reply::Kind::kObserved, .at = reply.revision};
  for (const meta::KeyValue& kv : records->kvs)
    if (const auto key = keys_.parse_lock(kv.key))
      out.view.records[id_of(*key)] = decode_or_assume_exclusive(kv);
  for (const meta::KeyValue& kv : requests->kvs)
    if (const auto key = keys_.parse_want(kv.key))
      out.view.requests[id_of(*key).holder] = decode_request(kv);
  return out;
}

std::vector<LockStore::StoredRecord> LockStore::decode_records(
    const meta::RangeReply& reply) const {
  std::vector<StoredRecord> out;
  for (const meta::KeyValue& kv : reply.kvs)
    if (const auto key = keys_.parse_lock(kv.key))
      out.push_back({kv.key, id_of(*key), decode_record(kv)});
  return out;
}

}  // namespace etcfs::cluster::locks
