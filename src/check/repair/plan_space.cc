// Blocks. The extents are the truth, and the free maps and arena records are derived from them.
#include <dirent.h>
#include <fmt/format.h>

#include "check/repair/draft.h"
#include "meta/schema/bitmap.h"
#include "meta/schema/features.h"

namespace etcfs::repair {
namespace {

using meta::DeviceRange;
using meta::Extent;
using meta::kArenaChunkBlocks;
constexpr std::size_t kMaxSalvageFiles = 1000;  // the last one takes all remaining runs

DeviceRange arena_range(const meta::Super& super, ArenaNo n) {
  return {n.v * super.arena_blocks, super.arena_blocks};
}

// Splits a range where it crosses a multiple of `unit`.
std::vector<DeviceRange> split(DeviceRange range, std::uint64_t unit) {
  std::vector<DeviceRange> parts;
  for (std::uint64_t at = range.block; at < range.end(); at = parts.back().end())
    parts.push_back({at, std::min(range.end(), (at / unit + 1) * unit) - at});
  return parts;
}

// Decides which file keeps each block.
class Ownership {
 public:
  Ownership(Draft& draft, const Arenas& arenas, const SnapshotBlocks& snapshots)
      : draft_(draft),
        super_(*draft.image().super),
        arenas_(arenas),
        pinned_(snapshots.pinned),
        mapped_(mapped_blocks(draft.image(), super_.arena_blocks)),
        used_(snapshots.manifests) {}

  void run(const DetachedExtents& detached) {
    draft_.for_each_inode([&](Ino ino, meta::Inode& inode) { claim_written(ino, inode); });
    draft_.for_each_inode([&](Ino ino, meta::Inode& inode) { claim_unwritten(ino, inode); });
    draft_.for_each_inode([&](Ino, meta::Inode& inode) { find_lost_sum_blocks(inode); });
    draft_.for_each_inode([&](Ino ino, meta::Inode& inode) { claim_sum_blocks(ino, inode); });
    for (const auto& [ino, extents] : detached) salvage_detached(ino, extents);
    salvage_leaks();
    if (duplicates_.empty()) return;
    find_free_blocks();
    for (const auto& [ino, parts] : duplicates_) separate(ino, parts);
  }
  const BlockSet& used() const { return used_; }
  const SalvageNames& salvage() const { return salvage_; }

 private:
  void claim_written(Ino ino, const meta::Inode& inode) {
    for (const Extent& e : inode.extents) {
      if (e.unwritten() || e.borrowed()) continue;
      for (const DeviceRange& part : used_.inside(blocks_in(e))) {
        shared_.add(part);
        duplicates_[ino].add({slice(e, part).file_block, part.blocks});
      }
      used_.add(blocks_in(e));
    }
  }

  // An unwritten extent reads as zeros, like the hole that replaces it.
  void claim_unwritten(Ino ino, meta::Inode& inode) {
    std::vector<Extent> kept;
    std::uint64_t shared = 0;
    for (const Extent& e : inode.extents) {
      if (e.unwritten()) {
        for (const DeviceRange& part : used_.outside(blocks_in(e))) kept.push_back(slice(e, part));
        used_.add(blocks_in(e));
      } else {
        kept.push_back(e);
        if (!e.borrowed()) shared += shared_.count(blocks_in(e));
      }
    }
    if (shared > 0)
      draft_.report("suspect", draft_.paths().of(ino),
                    fmt::format("{} cross-linked blocks may hold another file's bytes", shared));
    if (kept == inode.extents) return;
    inode.extents = std::move(kept);
    draft_.store(ino, inode);
    draft_.report("corrected", draft_.paths().of(ino), "release cross-linked preallocated blocks");
  }

  // Nothing tells whose sums a block with two claims has, so both lose it.
  void find_lost_sum_blocks(const meta::Inode& inode) {
    std::set<std::pair<std::uint64_t, std::uint64_t>> own;
    for (const Extent& e : inode.extents) {
      const DeviceRange sums = e.sum_range();
      if (!e.owns_sum_block() || !own.emplace(sums.block, e.sum_end()).second) continue;
      if (on_device(sums) != sums || used_.count(sums) + sum_blocks_.count(sums) != 0)
        lost_sum_blocks_.add(sums);
      sum_blocks_.add(sums);
    }
  }

  // A file whose sum block is lost stays readable without those sums.
  void claim_sum_blocks(Ino ino, meta::Inode& inode) {
    std::uint64_t unverified = 0;
    for (Extent& e : inode.extents) {
      if (!e.owns_sum_block()) continue;
      if (lost_sum_blocks_.count(e.sum_range()) == 0) {
        used_.add(e.sum_range());
      } else {
        e.sums = {};
        unverified += e.blocks;
      }
    }
    if (unverified == 0) return;
    draft_.store(ino, inode);
    draft_.report("corrected", draft_.paths().of(ino),
                  fmt::format("drop the lost checksums of {} blocks", unverified));
  }

  DeviceRange on_device(DeviceRange range) const {
    const std::uint64_t first = std::max<std::uint64_t>(range.block, 1);
    return {first, std::max(first, std::min(range.end(), super_.device_blocks)) - first};
  }

  // Used according to the stored maps, but by no file.
  std::vector<DeviceRange> leaks(DeviceRange range) const {
    std::vector<DeviceRange> found;
    for (const DeviceRange& run : mapped_.inside(on_device(range)))
      for (const DeviceRange& part : used_.outside(run)) found.push_back(part);
    return found;
  }

  void save(std::string name, std::vector<Extent> extents) {
    if (extents.empty()) return;
    if (salvage_.size() % kMaxIndex == 0) salvage_ino_ = Ino(draft_.new_family(), 0);
    ++salvage_ino_.v;
    meta::Inode inode = draft_.private_inode(DT_REG);
    inode.size = extents.back().file_end() * kBlockBytes;
    inode.extents = std::move(extents);
    draft_.store(salvage_ino_, std::move(inode));
    salvage_[salvage_ino_] = std::move(name);
  }

  // An arena without a record is usually untouched, so it is doubted only for an extent of a
  // plausible length: a wild one would take all free space.
  bool map_is_doubtful(ArenaNo n, const Extent& e) {
    const auto arena = arenas_.find(n);
    if (arena == arenas_.end()) return e.blocks <= super_.arena_blocks;
    const auto [count, first] = mapped_counts_.try_emplace(n);
    if (first) count->second = mapped_.count(arena_range(super_, n));
    return arena->second.used_blocks != count->second;
  }

  // The blocks of a detached extent that no file uses and no credible map shows as free.
  std::vector<DeviceRange> salvageable(const Extent& e) {
    std::vector<DeviceRange> found;
    for (const DeviceRange& range : split(on_device(blocks_in(e)), super_.arena_blocks)) {
      const ArenaNo n(static_cast<std::uint32_t>(range.block / super_.arena_blocks));
      for (const DeviceRange& part : map_is_doubtful(n, e) ? used_.outside(range) : leaks(range))
        found.push_back(part);
    }
    return found;
  }

  // The data keeps its offsets. It loses its sums, so that all of it can be inspected.
  void salvage_detached(Ino ino, const std::vector<Extent>& extents) {
    std::vector<Extent> saved;
    for (const Extent& e : extents) {
      if (e.owns_sum_block()) sum_blocks_.add(e.sum_range());
      if (e.unwritten() || e.borrowed() || e.file_end() > kMaxFileBlocks) continue;
      if (!saved.empty() && e.file_block < saved.back().file_end()) continue;
      for (const DeviceRange& part : salvageable(e)) {
        saved.emplace_back(slice(e, part)).sums = {};
        used_.add(part);
      }
    }
    save(fmt::format("#{}.extents", ino.v), std::move(saved));
  }

  // The data of a lost inode appears as a leak. It is no data if the arena's count sides with the
  // extents against the map.
  void salvage_leaks() {
    BlockSet freed = sum_blocks_;  // they hold no data
    for (const check::Freed& record : draft_.image().freed)
      for (const DeviceRange& range : record.ranges) freed.add(range);
    BlockSet data;
    for (const auto& [n, chunks] : draft_.image().maps) {
      if (n.v >= super_.arenas()) continue;
      const DeviceRange arena = arena_range(super_, n);
      if (const auto it = arenas_.find(n);
          it != arenas_.end() && it->second.used_blocks != mapped_.count(arena) &&
          it->second.used_blocks == used_.count(arena) + freed.count(arena))
        continue;
      for (const DeviceRange& leak : leaks(arena))
        for (const DeviceRange& run : freed.outside(leak)) data.add(run);
    }
    const std::vector<DeviceRange> runs = data.inside(BlockSet::kAll);
    std::vector<Extent> file;
    for (std::size_t i = 0; i < runs.size(); ++i) {
      used_.add(runs[i]);
      for (const DeviceRange& part : split(runs[i], super_.arena_blocks))
        file.push_back({file.empty() ? 0 : file.back().file_end(), part.block, part.blocks});
      if (i + 1 >= kMaxSalvageFiles && i + 1 < runs.size()) continue;
      const std::string name = fmt::format("blocks-{}", file.front().device_block);
      save(name, std::exchange(file, {}));
    }
  }

  // Free before the repair too, so that an undo finds its data. A dead owner may still write.
  void find_free_blocks() {
    BlockSet taken = mapped_;
    for (const DeviceRange& run : pinned_.inside(BlockSet::kAll)) taken.add(run);
    for (const auto& [n, arena] : arenas_)
      if (!arena.owner.empty() && n.v < super_.arenas()) taken.add(arena_range(super_, n));
    for (const DeviceRange& range : taken.outside({1, super_.device_blocks - 1}))
      for (const DeviceRange& part : used_.outside(range)) {
        free_.push_back(part);
        free_blocks_ += part.blocks;
      }
  }

  // From the end of the device, which is the least likely to hold the data of a lost record.
  DeviceRange allocate(std::uint64_t most) {
    DeviceRange& run = free_.back();
    const std::uint64_t in_arena = (run.end() - 1) % super_.arena_blocks + 1;
    const std::uint64_t blocks = std::min({most, run.blocks, in_arena});
    const DeviceRange taken{run.end() - blocks, blocks};
    free_blocks_ -= blocks;
    if ((run.blocks -= blocks) == 0) free_.pop_back();
    used_.add(taken);
    return taken;
  }

  void separate(Ino ino, const BlockSet& file_blocks) {
    const std::uint64_t needed = file_blocks.count(BlockSet::kAll);
    if (needed > free_blocks_)
      return draft_.report("no-space", draft_.paths().of(ino),
                           fmt::format("{} free blocks are needed for a copy: enlarge the device "
                                       "or delete other files, and repair again",
                                       needed));
    meta::Inode inode = *draft_.inode(ino);
    for (const Extent& e : std::exchange(inode.extents, {})) {
      const auto piece = [&e](std::uint64_t file_block, std::uint64_t blocks) {
        return slice(e, {e.device_block + file_block - e.file_block, blocks});
      };
      for (const DeviceRange& part : file_blocks.outside({e.file_block, e.blocks}))
        inode.extents.push_back(piece(part.block, part.blocks));
      for (const DeviceRange& part : file_blocks.inside({e.file_block, e.blocks}))
        for (std::uint64_t at = part.block; at < part.end(); at = inode.extents.back().file_end()) {
          const DeviceRange to = allocate(part.end() - at);
          Extent& moved = inode.extents.emplace_back(piece(at, to.blocks));
          draft_.copy({blocks_in(moved), to.block});
          moved.device_block = to.block;
        }
    }
    std::sort(inode.extents.begin(), inode.extents.end(),
              [](const Extent& a, const Extent& b) { return a.file_block < b.file_block; });
    draft_.store(ino, std::move(inode));
    draft_.report("separated", draft_.paths().of(ino),
                  fmt::format("give the file its own copy of {} blocks", needed));
  }

  Draft& draft_;
  const meta::Super& super_;
  const Arenas& arenas_;
  const BlockSet& pinned_;
  const BlockSet mapped_;
  std::map<ArenaNo, std::uint64_t> mapped_counts_;  // a cache
  BlockSet used_, shared_, sum_blocks_, lost_sum_blocks_;
  std::map<Ino, BlockSet> duplicates_;  // the file blocks that need a copy
  std::vector<DeviceRange> free_;
  std::uint64_t free_blocks_ = 0;
  SalvageNames salvage_;
  Ino salvage_ino_;
};

std::string chunk_bits(const BlockSet& used, std::uint64_t first) {
  if (used.count({first, kArenaChunkBlocks}) == kArenaChunkBlocks) return meta::full_chunk_bits();
  std::string bits(kArenaChunkBlocks / 8, '\0');
  for (const DeviceRange& run : used.inside({first, kArenaChunkBlocks}))
    for (std::uint64_t i = run.block - first; i < run.end() - first; ++i)
      bits[i / 8] |= static_cast<char>(1u << i % 8);
  return bits;
}

// `chunks`: those that are stored or should be. True if any changes.
bool rebuild_map(Draft& draft, const BlockSet& used, ArenaNo n,
                 const std::set<std::uint32_t>& chunks) {
  const check::Image& image = draft.image();
  const DeviceRange arena = arena_range(*image.super, n);
  const auto stored = image.maps.find(n);
  const bool may_list = (image.super->incompatible_features & meta::kFeatureFullChunks) != 0;
  const auto listed = image.full_chunks.contains(n) ? image.full_chunks.at(n) : meta::FullChunks();
  meta::FullChunks list;
  bool changed = false;
  for (const std::uint32_t chunk : chunks) {
    if (chunk == meta::kFullChunkList) continue;
    const std::string key = image.keys.amap(n, chunk);
    Value value;
    if (n.v < image.super->arenas() && chunk * kArenaChunkBlocks < arena.blocks) {
      const std::string bits = chunk_bits(used, arena.block + chunk * kArenaChunkBlocks);
      if (stored != image.maps.end() && stored->second.contains(chunk) &&
          stored->second.at(chunk).bits() == bits && !image.broken.contains(key)) {
        if (meta::is_listed(listed, chunk)) list.set(chunk);
        continue;
      }
      if (may_list && chunk < list.size() && bits == meta::full_chunk_bits())
        list.set(chunk);
      else if (bits.find_first_not_of('\0') != std::string::npos)
        value = meta::encode_chunk(bits, image.super->incompatible_features);
    }
    draft.change(Stage::kMaps, key, std::move(value));
    changed = true;
  }
  if (list == listed && !chunks.contains(meta::kFullChunkList)) return changed;
  draft.change(Stage::kMaps, image.keys.amap(n, meta::kFullChunkList),
               meta::encode_full_chunks(list));
  return true;
}

bool rebuild_summary(Draft& draft, const BlockSet& used, ArenaNo n, meta::Arena arena) {
  const check::Image& image = draft.image();
  Value value;
  if (n.v < image.super->arenas()) {
    arena.used_blocks = used.count(arena_range(*image.super, n));
    value = encode(arena);
    if (image.arenas.contains(n) && encode(image.arenas.at(n)) == value) return false;
  }
  draft.change(Stage::kArenas, image.keys.arena(n), std::move(value));
  return true;
}

void count_retained(const meta::Super& super, const BlockSet& used, const BlockSet& pinned,
                    Arenas& arenas) {
  for (auto& [n, arena] : arenas) arena.retained_blocks = 0;
  for (const DeviceRange& run : pinned.inside(BlockSet::kAll))
    for (const DeviceRange& retained : used.outside(run))
      for (const DeviceRange& part : split(retained, super.arena_blocks))
        arenas[ArenaNo(static_cast<std::uint32_t>(part.block / super.arena_blocks))]
            .retained_blocks += part.blocks;
}

// No read is in flight, so the pending frees are merged as well.
void rebuild_arenas(Draft& draft, const BlockSet& used, Arenas& arenas) {
  const check::Image& image = draft.image();
  const std::uint64_t arena_blocks = image.super->arena_blocks;
  std::map<ArenaNo, std::set<std::uint32_t>> chunks;
  for (const DeviceRange& run : used.inside(BlockSet::kAll))
    for (const DeviceRange& part : split(run, kArenaChunkBlocks))
      chunks[ArenaNo(static_cast<std::uint32_t>(part.block / arena_blocks))].insert(
          static_cast<std::uint32_t>(part.block % arena_blocks / kArenaChunkBlocks));
  for (const auto& [n, arena] : arenas) chunks[n];
  for (const auto& [n, stored] : image.maps)
    for (const auto& [chunk, bits] : stored) chunks[n].insert(chunk);
  std::vector<std::string> freed;
  for (const auto& [key, ranges] : image.freed)
    freed.push_back(image.keys.freed(key.arena, key.unique));
  for (const std::string& key : image.broken) {
    if (const auto n = image.keys.parse_arena(key)) chunks[*n];
    if (const auto map = image.keys.parse_amap(key)) chunks[map->arena].insert(map->chunk);
    if (image.keys.parse_freed(key)) freed.push_back(key);
  }
  for (const auto& [n, numbers] : chunks) {
    const bool map = rebuild_map(draft, used, n, numbers);
    if (rebuild_summary(draft, used, n, arenas[n]) || map)
      draft.report("rebuilt", {},
                   fmt::format("rebuild the {} of arena {}", map ? "free map" : "record", n.v));
  }
  for (const std::string& key : freed) draft.change(Stage::kFreed, key, std::nullopt);
  if (!freed.empty())
    draft.report("rebuilt", {}, fmt::format("merge {} pending frees", freed.size()));
}

}  // namespace

BlockSet mapped_blocks(const check::Image& image, std::uint64_t arena_blocks) {
  BlockSet mapped;
  for (const auto& [n, chunks] : image.maps)
    for (const auto& [chunk, stored] : chunks) {
      if (chunk * kArenaChunkBlocks >= arena_blocks || n.v > kMaxFileBlocks / arena_blocks)
        continue;
      std::vector<DeviceRange> runs;
      meta::append_runs(stored.bits(), n.v * arena_blocks + chunk * kArenaChunkBlocks, runs);
      for (const DeviceRange run : runs) mapped.add(run);
    }
  return mapped;
}

SalvageNames plan_space(Draft& draft, Arenas arenas, const DetachedExtents& detached,
                        const SnapshotBlocks& snapshots) {
  Ownership ownership(draft, arenas, snapshots);
  ownership.run(detached);
  count_retained(*draft.image().super, ownership.used(), snapshots.pinned, arenas);
  rebuild_arenas(draft, ownership.used(), arenas);
  return ownership.salvage();
}

}  // namespace etcfs::repair
