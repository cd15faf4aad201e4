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

Result<void> BulkWriter::put(std::string key, std::string value) {
  const std::size_t bytes = key.size() + value.size();
  if (batch_.size() == width_ * width_ || batch_bytes_ + bytes > kMaxBytes) ETCFS_CHECK(send());
  batch_bytes_ += bytes;
  batch_.push_back({std::move(key), std::move(value)});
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
  for (meta::PutOp& put : batch_) {
    if (!inner || inner->success.size() == width_) {
      inner = std::make_shared<meta::Txn>();
      txn->success.emplace_back(meta::TxnOp{inner});
    }
    inner->success.emplace_back(std::move(put));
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

}  // namespace etcfs::volume
