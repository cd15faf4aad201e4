#include "volume/bulk_writer.h"

#include <algorithm>

namespace etcfs::volume {
namespace {

// etcd applies transactions one by one, so the commits of all nodes wait for those in flight.
constexpr unsigned kMaxInFlight = 3;
constexpr std::size_t kMaxWidth = 32;
constexpr std::size_t kMaxBytes = 512 * kKiB;
constexpr Nanos kTimeout = 10s, kPause = 50ms;

}  // namespace

BulkWriter::BulkWriter(meta::Kv& kv, std::size_t txn_ops, std::vector<meta::Compare> guards,
                       GoOn go_on)
    : kv_(kv),
      width_(std::min(kMaxWidth, txn_ops / 2)),
      guards_(std::move(guards)),
      go_on_(std::move(go_on)),
      senders_(rt::Runtime::current(), "bulk writer") {}

BulkWriter::~BulkWriter() {
  if (senders_.size() > 0) senders_.kill();
}

Result<void> BulkWriter::make_room(std::size_t ops, std::size_t bytes) {
  if (batch_.size() + ops > width_ * width_ ||
      batch_bytes_ + bytes > std::min(kMaxBytes, kv_.batch_bytes()))
    ETCFS_CHECK(send());
  batch_bytes_ += bytes;
  return {};
}

Result<void> BulkWriter::put(std::string key, std::string value) {
  ETCFS_CHECK(make_room(1, key.size() + value.size()));
  batch_.emplace_back(meta::PutOp{std::move(key), std::move(value)});
  return {};
}

Result<void> BulkWriter::change_together(std::vector<meta::PutOp> changes) {
  std::size_t bytes = 0;
  for (const meta::PutOp& change : changes) bytes += change.key.size() + change.value.size();
  ETCFS_CHECK(make_room(changes.size(), bytes));
  for (meta::PutOp& change : changes) batch_.push_back(put_or_delete(std::move(change)));
  return {};
}

Result<void> BulkWriter::finish() {
  ETCFS_CHECK(send());
  senders_.wait();
  return result_;
}

Result<void> BulkWriter::send() {
  committed_.wait([this] { return in_flight_ < kMaxInFlight; });
  if (!result_ || batch_.empty()) return result_;
  const auto txn = std::make_shared<meta::Txn>(meta::Txn{.compares = guards_});
  std::shared_ptr<meta::Txn> inner;
  for (meta::KvOp& op : batch_) {
    if (!inner || inner->success.size() == width_) {
      inner = std::make_shared<meta::Txn>();
      txn->success.emplace_back(meta::TxnOp{inner});
    }
    inner->success.push_back(std::move(op));
  }
  batch_.clear();
  batch_bytes_ = 0;
  ++in_flight_;
  senders_.spawn([this, txn] {
    if (const Result<void> done = commit(*txn); !done && result_) result_ = done;
    --in_flight_;
    committed_.notify_all();
  });
  rt::yield();
  return {};
}

Result<void> BulkWriter::commit(const meta::Txn& txn) const {
  for (;; rt::sleep_for(kPause)) {
    ETCFS_CHECK(go_on_());
    const meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + kTimeout);
    if (outcome.done()) return outcome.reply.succeeded ? Result<void>() : Reason::kConflict;
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused || outcome.reason == Reason::kMetadataFull)
      return outcome.reason;
  }
}

meta::KvOp put_or_delete(meta::PutOp change) {
  if (change.value.empty()) return meta::DeleteOp{std::move(change.key)};
  return change;
}

}  // namespace etcfs::volume
