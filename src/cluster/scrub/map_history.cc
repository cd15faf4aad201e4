#include "cluster/scrub/map_history.h"

#include "meta/schema/free_map.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMaxHistoryChunks =
    32'768;  // about 1 KiB each; further ones count as unstable
constexpr Nanos kWatchTimeout = 5s, kWatchLag = 100ms;

}  // namespace

Result<Bits> MapHistory::Chunk::decode(const meta::KeyValue& kv) const {
  return is_list ? meta::decode_full_chunks(kv.value) : decode_bits(kv.value);
}

void MapHistory::Chunk::include(const meta::KeyValue& kv, bool consecutive) {
  const auto bits = decode(kv);
  if (bits && consecutive && kv.create_revision == created)
    changed |= *bits ^ first;
  else
    changed.set();
}

void MapHistory::start() {
  const meta::RangeOp maps = under(job_.keys().all("amap"));
  const auto on_batch = [this](const meta::WatchBatch& batch) {
    for (const meta::WatchEvent& event : batch.events) observe(event.kv);
  };
  // The watch is never started again: without its events, written chunks count as unstable.
  (void)watch_.emplace(job_.kv(), maps.key, maps.end, on_batch).ensure(rt::now() + kWatchTimeout);
  job_.set_urgent_work([this] { return catch_up(); });
}

// A deletion has version 0.
void MapHistory::observe(const meta::KeyValue& kv) {
  if (const auto found = chunks_.find(kv.key); found != chunks_.end()) {
    Chunk& chunk = found->second;
    if (!chunk.changed.all()) chunk.include(kv, kv.version == chunk.version + 1);
    chunk.version = kv.version;
  } else if (chunks_.size() < kMaxHistoryChunks) {
    Chunk& chunk = chunks_[kv.key];
    const auto key = job_.keys().parse_amap(kv.key);
    chunk.is_list = key && key->chunk == meta::kFullChunkList;
    chunk.first = chunk.decode(kv).value_or({});
    chunk.created = kv.create_revision;
    chunk.first_event = kv.mod_revision;
    chunk.version = kv.version;
    chunk.include(kv, kv.version > 1);
    if (kv.version > 1) fresh_.push_back(kv.key);
  }
}

// Reads what newly written chunks held before, while etcd still has that history.
Result<void> MapHistory::catch_up() {
  for (const std::string& key : std::exchange(fresh_, {})) {
    Chunk& chunk = chunks_.at(key);
    const auto before = job_.read({key}, Revision{chunk.first_event.v - 1});
    if (!before && before.error() != Reason::kCompacted) return before.error();
    if (!before || before->kvs.empty()) continue;
    chunk.include(before->kvs[0], true);
    chunk.known_from = before->kvs[0].mod_revision;
  }
  return {};
}

Result<Bits> MapHistory::stable_bits(const meta::KeyValue& chunk, Revision base) {
  if (chunk.mod_revision <= base) return Bits().set();
  const auto found = chunks_.find(chunk.key);
  if (found == chunks_.end() || found->second.changed.all()) return Bits();
  const Chunk& seen = found->second;
  if (seen.version < chunk.version) rt::sleep_for(kWatchLag);
  ETCFS_CHECK(catch_up());
  if (seen.known_from > base || seen.created != chunk.create_revision ||
      seen.version < chunk.version)
    return Bits();
  return ~seen.changed;
}

}  // namespace etcfs::cluster::scrub
