#include "cluster/scrub/blocks.h"

#include <fmt/format.h>

#include "meta/schema/free_map.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMostChunks = 65'536;  // with leaks or suspects; the next pass gets the rest
constexpr std::uint64_t kChunksPerYield = 64;
constexpr std::uint64_t kBatchChunks = 4096, kBatchArenas = 128;  // read at one revision

// Drops the extents outside the chunk, which would only make the check slow.
void keep_chunk(const meta::Keys& keys, std::uint64_t chunk, meta::KeyValue& kv) {
  std::vector<meta::Extent> extents = extents_in(keys, kv);
  const auto outside = [chunk](const meta::Extent& e) {
    return bits_in(chunk, {e.device_block, e.blocks}).none() &&
           bits_in(chunk, e.sum_range()).none();
  };
  if (std::erase_if(extents, outside) == 0) return;
  if (keys.parse_inode(kv.key)) {
    meta::Inode inode = *meta::decode_inode(kv.value);
    inode.extents = std::move(extents);
    kv.value = meta::encode(inode);
  } else {
    kv.value = meta::encode_extents(extents);
  }
}

Result<void> sweep_extents(Job& job, Family end, const Job::Visitor& visit) {
  ETCFS_CHECK(job.sweep(job.families("i", end), visit));
  return job.sweep(job.families("x", end, {.limit = kExtentPage}), visit);
}

}  // namespace

// The records of an arena at one revision.
struct BlockAudit::Arena {
  std::map<std::uint64_t, const meta::KeyValue*> maps;
  meta::FullChunks listed;
  Bits stable_in_list;  // chunks that were listed throughout the pass, or never
  BlockSet freed, freed_before_scan, freed_twice;
  std::vector<std::pair<const meta::KeyValue*, meta::DeviceRange>> freed_ranges;
  std::uint64_t used = 0;
  bool damaged = false;  // the sweep over all records reports that
};

std::vector<meta::Extent> extents_in(const meta::Keys& keys, const meta::KeyValue& kv) {
  if (keys.parse_inode(kv.key)) return meta::decode_inode(kv.value).value_or({}).extents;
  if (keys.parse_extents(kv.key)) return meta::decode_extents(kv.value).value_or({});
  return {};
}

Result<void> BlockAudit::load_super() {
  ETCFS_TRY(const meta::RangeReply reply, job_.read({job_.keys().super()}));
  if (reply.kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(super_, meta::decode_super(reply.kvs[0].value));
  return super_.format_version == 1 ? Result<void>() : Reason::kCorrupt;
}

ArenaNo BlockAudit::arena_of(std::uint64_t chunk) const {
  return ArenaNo{static_cast<std::uint32_t>(chunk / arena_chunks())};
}

std::string BlockAudit::map_key(std::uint64_t chunk) const {
  return job_.keys().amap(arena_of(chunk), static_cast<std::uint32_t>(chunk % arena_chunks()));
}

Result<void> BlockAudit::check_place(const std::string& key, meta::DeviceRange range) {
  if (range.end() > super_.device_blocks) ETCFS_CHECK(load_super());  // the device may have grown
  if (range.block != 0 && range.end() <= super_.device_blocks) return {};
  report_.add({range.block == 0 ? Code::kExtentIdentity : Code::kExtentPastDevice, key,
               fmt::format("blocks {} to {}, the device has {}", range.block, range.end(),
                           super_.device_blocks)});
  return {};
}

void BlockAudit::refer(meta::DeviceRange range) { add_reference(range, &twice_); }
void BlockAudit::refer_again(meta::DeviceRange range) { add_reference(range, nullptr); }

Result<void> BlockAudit::add_manifest_part(const meta::KeyValue& kv) {
  for (const meta::DeviceRange range : meta::decode_freed(kv.value).value_or({})) {
    ETCFS_CHECK(check_place(kv.key, range));
    refer(range);
    manifest_ranges_.emplace_back(kv.key, range);
  }
  return {};
}

void BlockAudit::add_reference(meta::DeviceRange range, BlockSet* twice) {
  if (range.block >= super_.device_blocks) return;
  range.blocks = std::min(range.blocks, super_.device_blocks - range.block);
  referenced_.add(range, twice);
  for (auto n = range.block / super_.arena_blocks; n * super_.arena_blocks < range.end(); ++n)
    note_arena(ArenaNo{static_cast<std::uint32_t>(n)});
}

Result<void> BlockAudit::audit(Revision base, Family end,
                               const std::function<bool(Family)>& owns_blocks) {
  job_.pass().used_bytes = 0;
  for (auto next = arenas_.cbegin(); next != arenas_.cend();) {
    ETCFS_CHECK(job_.pace());
    const Result<void> done = audit_batch(next, base);
    if (!done && done.error() != Reason::kCompacted) return done;
  }
  if (suspects_.empty()) return {};
  for (const auto& [key, range] : manifest_ranges_) note_owner(key, range);
  ETCFS_CHECK(sweep_extents(job_, end, [&](const Records& page) -> Result<void> {
    for (const meta::KeyValue& kv : page) {
      if (!owns_blocks(owner_of(job_.keys(), kv.key).family())) continue;
      for (const meta::Extent& e : extents_in(job_.keys(), kv)) {
        if (!e.borrowed()) note_owner(kv.key, {e.device_block, e.blocks});
        if (e.owns_sum_block()) note_owner(kv.key, e.sum_range());
        job_.pacer().step();
      }
    }
    return {};
  }));
  for (const auto& [chunk, suspect] : suspects_) ETCFS_CHECK(verify(chunk, suspect.owners));
  return {};
}

Result<void> BlockAudit::audit_batch(std::set<ArenaNo>::const_iterator& next, Revision base) {
  const std::uint64_t most =
      std::clamp<std::uint64_t>(kBatchChunks / arena_chunks(), 1, kBatchArenas);
  const auto end = std::ranges::next(next, static_cast<std::ptrdiff_t>(most), arenas_.cend());
  ETCFS_TRY(auto records, read_arenas(*next, *std::prev(end)));
  for (; next != end; ++next) {
    ETCFS_CHECK(audit_arena(*next, records[*next], base));
    rt::yield_to_all();
  }
  return {};
}

Result<std::map<ArenaNo, Records>> BlockAudit::read_arenas(ArenaNo first, ArenaNo last) {
  const meta::Keys& keys = job_.keys();
  std::map<ArenaNo, Records> records;
  Revision at;
  for (const auto key_of : {&meta::Keys::arena, &meta::Keys::arena_map, &meta::Keys::arena_freed}) {
    meta::PagedRange pages(
        {(keys.*key_of)(first), meta::prefix_end((keys.*key_of)(last)), job_.page_keys()});
    while (!pages.done()) {
      ETCFS_TRY(const meta::RangeReply page, job_.read(pages.request(), at));
      if (at == Revision{}) at = page.revision;
      pages.advance(page);
      for (const meta::KeyValue& kv : page.kvs) {
        if (const auto n = keys.parse_arena(kv.key)) records[*n].push_back(kv);
        if (const auto map = keys.parse_amap(kv.key)) records[map->arena].push_back(kv);
        if (const auto freed = keys.parse_freed(kv.key)) records[freed->arena].push_back(kv);
      }
    }
  }
  if (last.v >= super_.arenas() - 1) ETCFS_CHECK(load_super());  // the device may have grown
  return records;
}

void BlockAudit::add_freed(ArenaNo n, const meta::KeyValue& kv, Revision base, Arena& arena) {
  const auto ranges = meta::decode_freed(kv.value);
  if (!ranges) arena.damaged = true;
  const std::uint64_t first = n.v * super_.arena_blocks;
  const std::uint64_t end = std::min(first + super_.arena_blocks, super_.device_blocks);
  for (const meta::DeviceRange range : ranges.value_or({})) {
    if (range.block < first || range.end() > end) {
      report_.add({Code::kFreedPlace, kv.key,
                   fmt::format("blocks {} to {} are outside the arena", range.block, range.end())});
      continue;
    }
    arena.freed.add(range, &arena.freed_twice);
    if (kv.mod_revision <= base) arena.freed_before_scan.add(range);
    arena.freed_ranges.emplace_back(&kv, range);
  }
}

Result<void> BlockAudit::add_list(const meta::KeyValue& kv, std::uint64_t chunks, Revision base,
                                  Arena& arena) {
  const auto list = meta::decode_full_chunks(kv.value);
  if (!list) {
    arena.damaged = true;
    return {};
  }
  arena.listed = *list;
  if ((arena.listed >> chunks).any())
    report_.add({Code::kMapPlace, kv.key, "the device has no such blocks"});
  ETCFS_TRY(arena.stable_in_list, history_.stable_bits(kv, base));
  return {};
}

Result<void> BlockAudit::audit_arena(ArenaNo n, const Records& records, Revision base) {
  const meta::Keys& keys = job_.keys();
  const std::uint64_t first = n.v * arena_chunks();
  const std::uint64_t end =
      std::min(first + arena_chunks(), (super_.device_blocks + kChunkBlocks - 1) / kChunkBlocks);
  Arena arena;
  Result<meta::Arena> summary = meta::Arena{};
  if (!history_.written(keys.amap(n, meta::kFullChunkList))) arena.stable_in_list.set();
  std::uint64_t visited = 0;
  for (const meta::KeyValue& kv : records) {
    if (++visited % kChunksPerYield == 0) rt::yield_to_all();
    const auto map = keys.parse_amap(kv.key);
    if (keys.parse_freed(kv.key))
      add_freed(n, kv, base, arena);
    else if (map && map->chunk == meta::kFullChunkList)
      ETCFS_CHECK(add_list(kv, end - std::min(first, end), base, arena));
    else if (first + (map ? map->chunk : 0) >= end)
      report_.add({Code::kMapPlace, kv.key, "the device has no such blocks"});
    else if (map)
      arena.maps[first + map->chunk] = &kv;
    else if (keys.parse_arena(kv.key))
      summary = meta::decode_arena(kv.value);
  }
  for (std::uint64_t chunk = first; chunk < end && !arena.damaged; ++chunk) {
    if (++visited % kChunksPerYield == 0) rt::yield_to_all();
    ETCFS_CHECK(audit_chunk(chunk, arena, base));
  }
  for (const auto& [kv, range] : arena.freed_ranges) note_owner(kv->key, range);
  job_.pass().used_bytes += arena.used * kBlockBytes;
  if (summary && !arena.damaged && summary->used_blocks != arena.used)
    report_.add(
        {Code::kArenaFree, keys.arena(n),
         fmt::format("{} used blocks, the map shows {}", summary->used_blocks, arena.used)});
  return {};
}

Result<void> BlockAudit::audit_chunk(std::uint64_t chunk, Arena& arena, Revision base) {
  Bits used;
  Bits stable;
  const std::uint64_t in_arena = chunk % arena_chunks();
  const bool stable_in_list = in_arena >= arena.listed.size() || arena.stable_in_list[in_arena];
  if (meta::is_listed(arena.listed, in_arena)) {
    used.set();
    if (stable_in_list) stable.set();
  } else if (const auto map = arena.maps.find(chunk); map != arena.maps.end()) {
    const auto bits = decode_bits(map->second->value);
    arena.damaged = !bits;
    if (!bits) return {};
    used = *bits;
    ETCFS_TRY(stable, history_.stable_bits(*map->second, base));
  } else if (stable_in_list && !history_.written(map_key(chunk))) {
    stable.set();  // only a guess, but an absent chunk has no leak, and suspects are verified
  }
  arena.used += used.count();
  const Bits referenced = referenced_.get(chunk);
  const Bits freed = arena.freed.get(chunk);
  const Bits leaked = used & stable & ~referenced & ~freed;
  if (leaked.any() && leaks_.size() < kMostChunks) leaks_[chunk] = leaked;
  const Bits suspect =
      (stable & referenced & (~used | twice_.get(chunk) | arena.freed_before_scan.get(chunk))) |
      (freed & ~used) | arena.freed_twice.get(chunk);
  if (suspect.any() && suspects_.size() < kMostChunks) suspects_[chunk].blocks = suspect;
  return {};
}

void BlockAudit::note_owner(const std::string& key, meta::DeviceRange range) {
  for (auto it = suspects_.lower_bound(range.block / kChunkBlocks);
       it != suspects_.end() && it->first * kChunkBlocks < range.end(); ++it) {
    auto& [blocks, owners] = it->second;
    const Bits overlap = blocks & bits_in(it->first, range);
    if (overlap.none() || owners.size() == kBatch) continue;
    // Half of the places are kept for records that share blocks with one that has a place.
    if (owners.size() == kBatch / 2) blocks = overlap;
    if (owners.empty() || owners.back().key != key) owners.push_back({key});
  }
}

Result<void> BlockAudit::verify(std::uint64_t chunk, std::vector<meta::RangeOp> ops) {
  if (ops.empty()) return {};
  const meta::Keys& keys = job_.keys();
  const Ino file = owner_of(keys, ops.back().key);
  ops.push_back({keys.super()});
  ops.push_back({map_key(chunk)});
  ops.push_back({keys.amap(arena_of(chunk), meta::kFullChunkList)});
  ETCFS_TRY(meta::RangeReply reply, job_.snapshot(ops));
  for (meta::KeyValue& kv : reply.kvs) keep_chunk(keys, chunk, kv);
  for (const check::Finding& finding :
       check_records(keys, reply.kvs, {Code::kBlocksShared, Code::kMapMissing})) {
    if (finding.code == Code::kBlocksShared) {
      report_.add(finding);
    } else if (finding.key == map_key(chunk)) {
      report_.add(finding, file);
      unsafe_.insert(arena_of(chunk));
    }
  }
  return job_.pace();
}

}  // namespace etcfs::cluster::scrub
