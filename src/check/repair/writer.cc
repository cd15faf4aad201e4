#include "check/repair/writer.h"

#include <fmt/format.h>

#include "meta/schema/repair_mark.h"
#include "rt/rt.h"

namespace etcfs::repair {
namespace {

constexpr int kTries = 5;
constexpr std::size_t kMaxTxnBytes = 512 * kKiB;  // a third of etcd's default limit

meta::Compare unchanged_since(Revision revision, const std::string& key) {
  return {.op = meta::Compare::Op::kLess,
          .key = key,
          .end = key.ends_with('/') ? meta::prefix_end(key) : "",
          .number = revision.v + 1};
}

meta::Compare has_value(const std::string& key, const Value& value) {
  if (!value) return {.key = key};
  return {.target = meta::Compare::Target::kValue, .key = key, .value = *value};
}

meta::KvOp set(const std::string& key, const Value& value) {
  return value ? meta::KvOp(meta::PutOp{key, *value}) : meta::DeleteOp{key};
}

Result<Value> value_read(const meta::TxnReply& reply, std::size_t op) {
  const auto* range =
      op < reply.ops.size() ? std::get_if<meta::RangeReply>(&reply.ops[op].v) : nullptr;
  if (range == nullptr) return Reason::kUnknown;
  return range->kvs.empty() ? Value() : Value(range->kvs[0].value);
}

}  // namespace

Writer::Writer(meta::Kv& kv, const meta::Keys& keys, std::string owner, Nanos timeout,
               UndoFile* undo)
    : kv_(kv), keys_(keys), owner_(std::move(owner)), timeout_(timeout), undo_(undo) {}

std::string Writer::new_token() const {
  return fmt::format("{:016x} {}", rt::Runtime::current().random(), owner_);
}
std::string Writer::owner_of(const std::string& token) { return token.substr(token.find(' ') + 1); }

std::vector<meta::Compare> Writer::guard() const {
  return {has_value(meta::repair_key(keys_), token_), has_value(keys_.super(), marked_super_)};
}

Result<meta::TxnReply> Writer::send(const meta::Txn& txn) {
  for (int tries = 1;; ++tries) {
    meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + timeout_);
    if (outcome.done()) return std::move(outcome.reply);
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused || tries == kTries) return outcome.reason;
    rt::sleep_for(tries * 200ms);
  }
}

Result<void> Writer::commit(std::vector<meta::Compare> compares,
                            const std::vector<UndoRecord>& records, const Value& next_token) {
  if (undo_ != nullptr) ETCFS_CHECK(undo_->append(records));
  meta::Txn txn{.compares = std::move(compares)};
  for (const UndoRecord& record : records) txn.success.push_back(set(record.key, record.after));
  txn.success.push_back(set(meta::repair_key(keys_), next_token));
  txn.failure = {meta::RangeOp{meta::repair_key(keys_)}, meta::RangeOp{records.back().key}};
  ETCFS_TRY(const meta::TxnReply reply, send(txn));
  if (!reply.succeeded) {  // an earlier try may have been applied, and its reply lost
    ETCFS_TRY(const Value token, value_read(reply, 0));
    ETCFS_TRY(const Value last, value_read(reply, 1));
    if (token != next_token || (!token && last != records.back().after)) return Reason::kConflict;
  }
  token_ = next_token.value_or("");
  return {};
}

// A node reads `super` after it has joined. It either joins before this transaction, which then
// fails, or it sees the mark and leaves.
Result<void> Writer::begin(Revision scanned, const Value& stored_super, meta::Super super) {
  super.incompatible_features |= meta::kRepairInProgress;
  marked_super_ = encode(super);
  std::vector<meta::Compare> compares{has_value(keys_.super(), stored_super)};
  for (const std::string& key : {keys_.super(), meta::repair_key(keys_), keys_.all("beat"),
                                 keys_.all("epoch"), keys_.all("seq")})
    compares.push_back(unchanged_since(scanned, key));
  const auto done = commit(compares, {{keys_.super(), stored_super, marked_super_}}, new_token());
  return !done && done.error() == Reason::kConflict ? Reason::kBusy : done;
}

Result<std::size_t> Writer::apply(std::span<const Change> changes,
                                  const std::function<void(UndoRecord&)>& complete) {
  meta::Txn read;
  for (const Change& change : changes) read.success.emplace_back(meta::RangeOp{change.key});
  ETCFS_TRY(const meta::TxnReply reply, send(read));
  std::vector<UndoRecord> records;
  std::vector<meta::Compare> compares = guard();
  std::size_t taken = 0;
  for (std::size_t bytes = 0; taken < changes.size(); ++taken) {
    UndoRecord record{.key = changes[taken].key, .after = changes[taken].value};
    ETCFS_TRY(record.before, value_read(reply, taken));
    if (complete) complete(record);
    if (record.before == record.after) continue;
    bytes += record.after ? record.after->size() : 0;
    if (bytes > kMaxTxnBytes && !records.empty()) break;
    compares.push_back(
        {.op = meta::Compare::Op::kLess, .key = record.key, .number = reply.revision.v + 1});
    records.push_back(std::move(record));
  }
  if (!records.empty()) ETCFS_CHECK(commit(std::move(compares), records, new_token()));
  return taken;
}

Result<void> Writer::end(const Value& super) {
  return commit(guard(), {{keys_.super(), marked_super_, super}}, std::nullopt);
}

}  // namespace etcfs::repair
