#include "block/space/session.h"

#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

Result<void> read_rest(const SpaceSession& session, meta::RangeOp op, meta::RangeReply& all) {
  constexpr std::int64_t kPageKeys = 500;
  if (!all.more) return {};
  op.key = all.kvs.back().key + '\0';
  op.limit = kPageKeys;
  for (meta::PagedRange pages(std::move(op)); !pages.done();) {
    ETCFS_TRY(meta::RangeReply page, session.read(pages.request(), all.revision));
    pages.advance(page);
    std::ranges::move(page.kvs, std::back_inserter(all.kvs));
  }
  return {};
}

}  // namespace

Result<meta::TxnReply> SpaceSession::send(const meta::Txn& txn) const {
  for (EtcdBackoff backoff;; backoff.wait()) {
    ETCFS_CHECK(usable());
    meta::TxnOutcome outcome = kv_.txn(txn, deadline());
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    if (outcome.done()) return std::move(outcome.reply);
  }
}

Result<std::vector<meta::RangeReply>> SpaceSession::read_each(
    const std::vector<meta::RangeOp>& ops) const {
  meta::Txn txn;
  txn.success.assign(ops.begin(), ops.end());
  for (EtcdBackoff backoff;; backoff.wait()) {
    Result<meta::TxnReply> reply = send(txn);
    ETCFS_CHECK(usable());
    std::vector<meta::RangeReply> ranges;
    for (std::size_t i = 0; reply && i < ops.size(); ++i) {
      auto& range = std::get<meta::RangeReply>(reply->ops.at(i).v);
      range.revision = reply->revision;
      if (!read_rest(*this, ops[i], range)) break;
      ranges.push_back(std::move(range));
    }
    if (ranges.size() == ops.size()) return ranges;
  }
}

}  // namespace etcfs::block
