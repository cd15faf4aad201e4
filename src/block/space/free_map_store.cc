#include "block/space/free_map_store.h"

#include <algorithm>
#include <optional>
#include <set>
#include <string>

#include "base/assert.h"
#include "base/log.h"

namespace etcfs::block {
namespace {

// A step holds each key at most once. Returns true if the key is new to the step.
bool set_mutation(meta::Step& step, std::string key, std::optional<std::string> value) {
  for (meta::Mutation& mutation : step.mutations) {
    if (mutation.key != key) continue;
    mutation.value = std::move(value);
    return false;
  }
  step.mutations.push_back({std::move(key), std::move(value)});
  return true;
}

}  // namespace

Result<ArenaMap> FreeMapStore::decode(ArenaNo n, std::span<const meta::KeyValue> chunks) {
  ArenaMap map(geometry_.visible_span(n));
  meta::FullChunks list;
  if (!chunks.empty() && chunks.back().key == session_.keys().amap(n, meta::kFullChunkList)) {
    ETCFS_TRY(list, meta::decode_full_chunks(chunks.back().value));
    chunks = chunks.first(chunks.size() - 1);
    start_listing();  // the list must be kept current, even if the watch of `super` is late
    for (std::uint32_t c = 0; c < list.size(); ++c)
      if (list[c]) ETCFS_CHECK(map.load_chunk(c, meta::full_chunk_bits()));
  }
  for (const meta::KeyValue& stored : chunks) {
    const auto key = session_.keys().parse_amap(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_TRY(const std::string bits, meta::decode_amap(stored.value));
    if (!meta::is_listed(list, key->chunk)) ETCFS_CHECK(map.load_chunk(key->chunk, bits));
    if (map.chunk_full(key->chunk) && uncompacted_.insert(n).second) wakeup_.signal();
  }
  return map;
}

void FreeMapStore::start_listing() {
  if (std::exchange(listing_, true)) return;
  for (const auto& [n, arena] : allocator_.arenas()) uncompacted_.insert(n);
  wakeup_.signal();
}

// One arena per call, so that the requests of other nodes do not wait for many arenas.
void FreeMapStore::compact() {
  while (needs_compaction()) {
    if (!session_.stream().wait_room() || !session_.usable()) return;
    const ArenaNo n = uncompacted_.extract(uncompacted_.begin()).value();
    const OwnedArena* arena = allocator_.find(n);
    if (!arena) continue;
    const std::size_t max_deletes = session_.stream().limits().txn_ops / 2;
    meta::Step step;
    for (std::uint32_t c = 0; c < arena->map.chunk_count(); ++c) {
      if (lists(arena->map, c)) step.erase(session_.keys().amap(n, c));
      const bool last = c + 1 == arena->map.chunk_count();
      if (step.mutations.size() < (last ? 1 : max_deletes)) continue;
      put_list(step, n);
      session_.stream().append(std::exchange(step, {}));
    }
    if (!uncompacted_.empty()) wakeup_.signal();
    return;
  }
}

void FreeMapStore::store_retained(ArenaNo n, std::uint64_t stored) {
  if (allocator_.find(n)->map.retained_blocks() == stored) return;
  meta::Step step;
  put_summary(step, n);
  session_.stream().append(std::move(step));
  wakeup_.signal();
}

void FreeMapStore::publish(meta::Step& step, std::span<const DeviceRange> ranges) {
  std::vector<DeviceRange> parts;
  std::set<ArenaNo> relisted;
  geometry_.for_each_part(ranges, [&](ArenaNo n, DeviceRange part) {
    allocator_.publish(part);
    parts.push_back(part);
    if (touches_list(n, part)) relisted.insert(n);
  });
  put_changes(step, parts, relisted);
}

std::vector<DeviceRange> FreeMapStore::unpublish(meta::Step& step,
                                                 std::span<const DeviceRange> parts) {
  std::vector<DeviceRange> pending;
  std::set<ArenaNo> relisted;
  for (const DeviceRange part : parts) {
    const ArenaNo n = geometry_.arena_of(part.block);
    const bool was_listed = touches_list(n, part);
    if (!allocator_.unpublish(part)) {
      report_free(step, n, part);
      continue;
    }
    pending.push_back(part);
    if (was_listed) relisted.insert(n);
  }
  put_changes(step, pending, relisted);
  return pending;
}

// Encodes each record once, however many parts it has.
void FreeMapStore::put_changes(meta::Step& step, std::span<const DeviceRange> parts,
                               const std::set<ArenaNo>& relisted) {
  std::map<ArenaNo, std::set<std::uint32_t>> changed;
  for (const DeviceRange part : parts) {
    const ArenaNo n = geometry_.arena_of(part.block);
    const ArenaMap& map = allocator_.find(n)->map;
    for (std::uint32_t c = map.chunk_of(part.block); c <= map.chunk_of(part.end() - 1); ++c)
      changed[n].insert(c);
  }
  for (const auto& [n, chunks] : changed) {
    for (const std::uint32_t chunk : chunks) put_chunk(step, n, chunk);
    if (relisted.contains(n)) put_list(step, n);
    put_summary(step, n);
  }
}

void FreeMapStore::report_free(meta::Step& step, ArenaNo n, DeviceRange part) {
  // Only the commit proves damage. A node that is fenced, and does not know it yet, may have read
  // extents that other nodes wrote later.
  session_.on_commit(step, [this, n, part] {
    ETCFS_LOG_ERROR("freed blocks were not marked as used in the arena's map; run etcfsctl fsck",
                    log::field("arena", n.v), log::field("block", part.block),
                    log::field("blocks", part.blocks));
    directory_.report_damage(n, kUsedBlocksShownFree);
  });
  quarantine(step, n);
}

// The stored form of a quarantine is a summary that differs from the map.
void FreeMapStore::quarantine(meta::Step& step, ArenaNo n) {
  allocator_.mark_damaged(n);
  put_summary(step, n);
  wakeup_.signal();
}

bool FreeMapStore::lists(const ArenaMap& map, std::uint32_t chunk) const {
  return listing_ && chunk < std::min<std::size_t>(map.chunk_count(), meta::FullChunks().size()) &&
         map.chunk_full(chunk);
}

bool FreeMapStore::touches_list(ArenaNo n, DeviceRange part) const {
  const ArenaMap& map = allocator_.find(n)->map;
  for (std::uint32_t c = map.chunk_of(part.block); c <= map.chunk_of(part.end() - 1); ++c)
    if (lists(map, c)) return true;
  return false;
}

void FreeMapStore::put_list(meta::Step& step, ArenaNo n) {
  const ArenaMap& map = allocator_.find(n)->map;
  meta::FullChunks list;
  for (std::uint32_t c = 0; c < map.chunk_count(); ++c)
    if (lists(map, c)) list.set(c);
  set_mutation(step, session_.keys().amap(n, meta::kFullChunkList), meta::encode_full_chunks(list));
}

void FreeMapStore::put_chunk(meta::Step& step, ArenaNo n, std::uint32_t c) {
  const ArenaMap& map = allocator_.find(n)->map;
  std::optional<std::string> value;
  if (!map.chunk_empty(c) && !lists(map, c))
    value = meta::encode_chunk(map.chunk_bits(c), features_);
  if (set_mutation(step, session_.keys().amap(n, c), std::move(value)))
    assert_not_in_other_step(n, c);
}

void FreeMapStore::assert_not_in_other_step(ArenaNo n, std::uint32_t chunk) {
  const StepNo appended = session_.stream().last_appended();
  if (std::exchange(appended_, appended) != appended) unappended_.clear();
  ETCFS_ASSERT(std::count(unappended_.begin(), unappended_.end(), std::pair(n, chunk)) == 0);
  unappended_.emplace_back(n, chunk);
}

void FreeMapStore::put_summary(meta::Step& step, ArenaNo n) {
  const OwnedArena& arena = *allocator_.find(n);
  const meta::Arena summary{session_.node(), session_.epoch(), arena.summary(),
                            arena.map.retained_blocks()};
  set_mutation(step, session_.keys().arena(n), meta::encode(summary));
}

std::size_t FreeMapStore::keys_touched(std::span<const DeviceRange> ranges) const {
  std::set<std::uint64_t> chunks;
  geometry_.for_each_part(ranges, [&](ArenaNo n, DeviceRange part) {
    if (!allocator_.find(n)) return;
    const std::uint64_t last = (part.end() - 1) >> meta::kArenaChunkShift;
    for (std::uint64_t c = part.block >> meta::kArenaChunkShift; c <= last; ++c) chunks.insert(c);
  });
  return chunks.size() + (listing_ ? 2 : 1) * geometry_.arenas_of(ranges).size();
}

}  // namespace etcfs::block
