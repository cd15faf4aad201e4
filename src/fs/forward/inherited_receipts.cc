#include "fs/forward/inherited_receipts.h"

#include <deque>
#include <set>

#include "meta/paged_range.h"

namespace etcfs::fs::forward {

Result<void> InheritedReceipts::mark_partial(const Legacy& legacy) {
  constexpr std::int64_t kReceiptsPerPage = 1000;
  std::set<Ino> dirty;
  for (const LegacyFile& file : legacy.files) dirty.insert(file.ino);
  if (dirty.empty()) return {};
  const std::string all = d_.keys.all("receipt");
  for (meta::PagedRange pages({all, meta::prefix_end(all), kReceiptsPerPage}); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, d_.reader.range(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& kv : page.kvs) {
      const auto receipt = meta::decode_receipt(kv.value);
      if (receipt && receipt->holder == d_.guard.node() &&
          receipt->holder_epoch == d_.guard.epoch() && dirty.contains(receipt->ino))
        receipts_.push_back({kv.key, kv.value, *receipt});
    }
  }
  for (Stored& stored : receipts_) advance(stored, meta::Receipt::State::kPartial);
  return receipts_.empty() ? Result<void>{} : d_.stream.sync();
}

Result<void> InheritedReceipts::complete() {
  std::deque<Pin> pins;
  std::vector<std::pair<InodeRef, Stored*>> restored;
  for (Stored& stored : receipts_) {
    const InodeRef file = d_.cache.find_locked(stored.receipt.ino);
    if (!file || d_.opens.discarded().has(file->ino, Discarded::kIncomplete)) continue;
    pins.emplace_back(d_.cache, file);
    restored.emplace_back(file, &stored);
  }
  for (const auto& [file, stored] : restored) {
    if (const Result<void> flushed = d_.io.flush(file))
      advance(*stored, meta::Receipt::State::kComplete);
    else
      d_.opens.note_failed_writeback(file->ino, flushed.error());
  }
  return restored.empty() ? Result<void>{} : d_.stream.sync();
}

// The slot may belong to a later change by now, if the earlier process had discarded this write.
void InheritedReceipts::advance(Stored& stored, meta::Receipt::State state) {
  stored.receipt.state = state;
  const std::string before = std::exchange(stored.value, meta::encode(stored.receipt));
  const meta::Txn unless_reused{
      .compares = {{.target = meta::Compare::Target::kValue, .key = stored.key, .value = before}},
      .success = {meta::PutOp{stored.key, stored.value}}};
  d_.stream.append({.conditional = {std::make_shared<meta::Txn>(unless_reused)}});
}

}  // namespace etcfs::fs::forward
