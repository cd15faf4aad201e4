#include "block/summary_scan.h"

namespace etcfs::block {

// etcd visits every key up to the end of a range, whatever the limit. So a request has a near end
// unless the previous one suggests that few records are left.
Result<Revision> scan_summaries(const meta::Keys& keys, const SummaryScan& scan) {
  constexpr std::uint32_t kPage = SummaryScan::kPageArenas;
  const std::string end = meta::prefix_end(keys.all("arena"));
  meta::RangeOp op{.key = keys.all("arena"), .end = end, .limit = kPage, .since = scan.since};
  for (Revision at = scan.at;;) {
    ETCFS_TRY(const meta::RangeReply page, scan.read(op, at));
    if (at == Revision{}) at = page.revision;
    for (const meta::KeyValue& stored : page.kvs)
      if (const auto n = keys.parse_arena(stored.key)) scan.visit(*n, stored);
    if (!page.more && op.end == end) return at;
    const auto reached = keys.parse_arena(page.more ? page.kvs.back().key : op.end);
    op.key = page.more ? page.kvs.back().key + '\0' : op.end;
    const bool dense = reached && !page.kvs.empty() && reached->v < UINT32_MAX - kPage;
    op.end = dense ? keys.arena(ArenaNo{reached->v + kPage}) : end;
  }
}

}  // namespace etcfs::block
