#include "cluster/scrub/job.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/metrics.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr Nanos kTimeout = 10s, kRetryPause = 500ms;
constexpr Nanos kBurst = 100ms, kLongestSleep = 100ms;
constexpr std::uint64_t kRequestKeys = 10;  // what a request costs besides its keys
constexpr std::uint64_t kKeyBytes = 512;    // a large value counts as several keys
constexpr std::uint64_t kSmallestRead = 64 * kKiB;
constexpr std::size_t kPartFacts = 16'000, kMaxFactBytes = 52;

bool transient(Reason reason) {
  return reason == Reason::kTimeout || reason == Reason::kUnavailable ||
         reason == Reason::kUnknown || reason == Reason::kMetadataFull;
}

}  // namespace

std::string family_bound(const meta::Keys& keys, std::string_view kind, Family family) {
  return fmt::format("{}{:010x}", keys.all(kind), family.v);
}

Job::Job(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, const Options& options,
         meta::ScrubState state)
    : kv_(kv),
      keys_(keys),
      guard_(guard),
      options_(options),
      state_(std::move(state)),
      pass_(state_.current.value_or(meta::ScrubPass{})),
      rate_(kBurst),
      checkpoint_due_(rt::now() + options.checkpoint_interval) {
  pass_.node = guard.node();
  pass_.epoch = guard.epoch();
  ++pass_.claims;
}

std::int64_t Job::page_keys() const {
  const std::uint64_t rate = pass_.key_rate.value_or(options_.key_rate);
  const std::uint64_t burst = rate == 0 ? UINT64_MAX : std::max(rate / 2, 5 * kRequestKeys);
  return static_cast<std::int64_t>(std::min(options_.page_keys, burst));
}

Result<meta::RangeReply> Job::retry(const std::function<Result<meta::RangeReply>(Time)>& request) {
  for (;; rt::sleep_for(kRetryPause)) {
    auto reply = request(rt::now() + kTimeout);
    if (!reply && !transient(reply.error())) return reply;
    if (!reply || reply->revision < newest_) continue;
    newest_ = reply->revision;
    std::uint64_t cost = kRequestKeys;
    for (const meta::KeyValue& kv : reply->kvs) cost += 1 + kv.value.size() / kKeyBytes;
    rate_.charge(cost, pass_.key_rate.value_or(options_.key_rate));
    pass_.keys += reply->kvs.size();
    metrics::add(metrics::Counter::kScrubKeys, reply->kvs.size());
    return reply;
  }
}

Result<meta::RangeReply> Job::read(const meta::RangeOp& op, Revision at) {
  return retry([&](Time deadline) { return kv_.range(op, at, deadline); });
}

Result<meta::RangeReply> Job::snapshot(const std::vector<meta::RangeOp>& ops) {
  meta::Txn txn;
  txn.success.assign(ops.begin(), ops.end());
  return retry([&](Time deadline) -> Result<meta::RangeReply> {
    const meta::TxnOutcome outcome = kv_.txn(txn, deadline);
    if (!outcome.done()) return outcome.reason;
    meta::RangeReply all{.revision = outcome.reply.revision};
    for (const meta::OpReply& op : outcome.reply.ops) {
      const auto& part = std::get<meta::RangeReply>(op.v);
      all.count += part.count;
      all.kvs.insert(all.kvs.end(), part.kvs.begin(), part.kvs.end());
    }
    std::sort(all.kvs.begin(), all.kvs.end(), [](auto& a, auto& b) { return a.key < b.key; });
    const auto same = [](auto& a, auto& b) { return a.key == b.key; };
    all.kvs.erase(std::unique(all.kvs.begin(), all.kvs.end(), same), all.kvs.end());
    return all;
  });
}

Result<void> Job::sweep(meta::PagedRange pages, const Visitor& visit) {
  while (!pages.done()) {
    ETCFS_CHECK(pace());
    ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
    pages.advance(page);
    if (pages.request().key.starts_with(keys_.all("x")) && !pages.request().keys_only)
      pages.fit_limit(page);
    if (!page.kvs.empty()) ETCFS_CHECK(visit(page.kvs));
  }
  return {};
}

meta::PagedRange Job::families(std::string_view kind, Family end, meta::RangeOp op) const {
  if (op.limit == 0) op.limit = page_keys();
  if (end != Family{}) op.end = family_bound(keys_, kind, end);
  return meta::PagedRange::of_families(keys_, kind, std::move(op), end);
}

void Job::charge_read(std::uint64_t bytes) {
  rate_.charge(std::max(bytes, kSmallestRead), pass_.data_rate.value_or(options_.data_rate));
  pass_.read_bytes += bytes;
  metrics::add(metrics::Counter::kScrubReadBytes, bytes);
}

Result<void> Job::pace() {
  for (;;) {
    if (urgent_work_) ETCFS_CHECK(urgent_work_());
    if (rt::now() >= commit_due_) ETCFS_CHECK(commit());
    if (rt::now() >= rate_.ready_at()) return {};
    rt::sleep_until(std::min<Time>({rate_.ready_at(), commit_due_, rt::now() + kLongestSleep}));
  }
}

Result<void> Job::spill_facts() {
  if (!journal_dropped_ && options_.journal_fits &&
      !options_.journal_fits(facts_.size() * kMaxFactBytes)) {
    journal_dropped_ = true;
    spilled_parts_ = 0;
    pass_.journal_parts = 1;  // which is missing, so a node that resumes the pass scans again
    ETCFS_CHECK(commit({meta::delete_scrub_journal(keys_)}));
  }
  if (journal_dropped_) facts_.clear();
  while (facts_.size() > kPartFacts) {
    ETCFS_CHECK(
        commit({meta::PutOp{meta::scrub_journal_key(keys_, pass_.journal_parts + spilled_parts_),
                            meta::encode_scrub_journal(std::span(facts_).first(kPartFacts))}}));
    ++spilled_parts_;
    facts_.erase(facts_.begin(), facts_.begin() + kPartFacts);
  }
  return {};
}

Result<void> Job::checkpoint(meta::ScrubStage stage, std::string cursor) {
  ETCFS_CHECK(spill_facts());
  if (rt::now() < checkpoint_due_ && spilled_parts_ == 0 && stage == pass_.stage) return {};
  pass_.journal_parts += std::exchange(spilled_parts_, 0);
  std::vector<meta::KvOp> put;
  if (!facts_.empty())
    put.emplace_back(meta::PutOp{meta::scrub_journal_key(keys_, pass_.journal_parts++),
                                 meta::encode_scrub_journal(facts_)});
  facts_.clear();
  pass_.stage = stage;
  pass_.cursor = std::move(cursor);
  ETCFS_CHECK(commit(std::move(put)));
  checkpoint_due_ = commit_due_;
  return {};
}

Result<void> Job::replay(const std::function<void(const meta::ScrubFact&)>& apply) {
  for (std::uint64_t part = 0; part < pass_.journal_parts; ++part) {
    ETCFS_TRY(const meta::RangeReply reply, read({meta::scrub_journal_key(keys_, part)}));
    if (reply.kvs.empty()) return Reason::kCorrupt;
    ETCFS_TRY(const auto facts, meta::decode_scrub_journal(reply.kvs[0].value));
    for (const meta::ScrubFact& fact : facts) {
      apply(fact);
      pacer_.step();
    }
    ETCFS_CHECK(pace());
  }
  return {};
}

Result<std::uint64_t> Job::commit(std::vector<meta::KvOp> ops) {
  if (state_.current) state_.current = pass_;
  state_.nonce = rt::Runtime::current().random() | 1;
  const meta::Txn txn{.compares = {guard_.compare()}, .success = std::move(ops)};
  for (;; rt::sleep_for(kRetryPause)) {
    const auto reply = meta::store_scrub_state(kv_, keys_, state_, txn, rt::now() + kTimeout);
    if (!reply && transient(reply.error())) continue;
    if (!reply) return reply.error();
    newest_ = std::max(newest_, state_.revision);
    commit_due_ = rt::now() + options_.checkpoint_interval;
    rate_.charge(kRequestKeys * txn.success.size(), pass_.key_rate.value_or(options_.key_rate));
    metrics::set(metrics::Gauge::kScrubProgress, pass_.percent());
    std::uint64_t succeeded = 0;
    for (const meta::OpReply& op : reply->ops) {
      const auto* nested = std::get_if<std::shared_ptr<meta::TxnReply>>(&op.v);
      if (nested != nullptr && (*nested)->succeeded) ++succeeded;
    }
    return succeeded;
  }
}

Result<void> Job::complete() {
  pass_.completed_ms = meta::scrub_clock_ms();
  state_.complete(pass_);
  ETCFS_CHECK(commit({meta::delete_scrub_journal(keys_)}));
  return {};
}

}  // namespace etcfs::cluster::scrub
