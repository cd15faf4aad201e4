#include "block/compact_maps.h"

#include <span>

#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "meta/schema/free_map.h"
#include "meta/schema/repair_mark.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {

constexpr std::int64_t kPageKeys = 500;
constexpr std::size_t kChunksPerTxn = 64;

class MapCompactor {
 public:
  MapCompactor(meta::Kv& kv, const meta::Keys& keys, Nanos timeout)
      : kv_(kv), keys_(keys), timeout_(timeout) {}

  // Each page has its own revision, because every transaction compares what it depends on.
  Result<void> run() {
    for (meta::PagedRange pages(under(keys_.all("arena"), kPageKeys)); !pages.done();) {
      ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
      pages.advance(page);
      for (const meta::KeyValue& summary : page.kvs) {
        const auto n = keys_.parse_arena(summary.key);
        const auto arena = meta::decode_arena(summary.value);
        if (n && arena && arena->owner.empty() && arena->used_blocks >= meta::kArenaChunkBlocks)
          ETCFS_CHECK(compact(*n, summary));
      }
    }
    return {};
  }

 private:
  static meta::RangeOp under(const std::string& prefix, std::int64_t limit = 0) {
    return {prefix, meta::prefix_end(prefix), limit};
  }
  Result<meta::RangeReply> read(const meta::RangeOp& op) {
    return kv_.range(op, {}, rt::now() + timeout_);
  }

  // Only an owner or a repair changes a map. A claim changes the summary first, and a repair
  // `super`.
  Result<void> compact(ArenaNo n, const meta::KeyValue& summary) {
    ETCFS_TRY(const meta::RangeReply super, read({keys_.super()}));
    if (super.kvs.empty()) return Reason::kNotFound;
    ETCFS_TRY(const meta::Super decoded, meta::decode_super(super.kvs[0].value));
    if ((decoded.incompatible_features & (meta::kFeatureFullChunks | meta::kRepairInProgress)) !=
        meta::kFeatureFullChunks)
      return {};
    ETCFS_TRY(const meta::RangeReply map, read(under(keys_.arena_map(n))));
    meta::FullChunks list;
    std::vector<std::string> redundant;
    if (!find_full_chunks(map.kvs, list, redundant)) return {};  // damage is left to fsck
    for (std::span rest(redundant); !rest.empty();) {
      meta::Txn txn;
      txn.compares.push_back({.key = keys_.super(), .number = super.kvs[0].mod_revision.v});
      txn.compares.push_back({.key = summary.key, .number = summary.mod_revision.v});
      txn.success.emplace_back(
          meta::PutOp{keys_.amap(n, meta::kFullChunkList), *meta::encode_full_chunks(list)});
      for (; !rest.empty() && txn.success.size() <= kChunksPerTxn; rest = rest.subspan(1))
        txn.success.emplace_back(meta::DeleteOp{rest.front()});
      const meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + timeout_);
      if (!outcome.done()) return outcome.reason;
      if (!outcome.reply.succeeded) break;
    }
    return {};
  }

  bool find_full_chunks(const std::vector<meta::KeyValue>& map, meta::FullChunks& list,
                        std::vector<std::string>& redundant) const {
    for (const meta::KeyValue& stored : map) {
      const auto key = keys_.parse_amap(stored.key);
      if (!key) return false;
      if (key->chunk == meta::kFullChunkList) {
        const auto listed = meta::decode_full_chunks(stored.value);
        if (!listed) return false;
        list |= *listed;
      } else if (key->chunk < list.size() &&
                 meta::decode_amap(stored.value).value_or({}) == meta::full_chunk_bits()) {
        list.set(key->chunk);
        redundant.push_back(stored.key);
      }
    }
    return true;
  }

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const Nanos timeout_;
};

}  // namespace

Result<void> compact_maps(meta::Kv& kv, const meta::Keys& keys, Nanos timeout) {
  return MapCompactor(kv, keys, timeout).run();
}

}  // namespace etcfs::block
