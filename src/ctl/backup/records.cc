#include "ctl/backup/records.h"

#include <algorithm>

#include "block/arena.h"
#include "meta/schema/bitmap.h"
#include "meta/schema/features.h"
#include "meta/schema/free_map.h"
#include "meta/schema/usage.h"
#include "volume/owner_usage.h"
#include "volume/pins.h"

namespace etcfs::ctl::backup {
namespace {

using meta::DeviceRange;

constexpr std::size_t kRangesPerPart = 4096;  // of snapmap/
constexpr std::string_view kOriginName = "lost-in-restore";

// A set of blocks that takes a quarter of the memory of a BlockSet.
class Runs {
 public:
  void add(DeviceRange range) {
    if (runs_.size() == runs_.capacity()) {
      merge();
      runs_.reserve(2 * runs_.size() + 1024);
    }
    runs_.push_back(range);
  }
  void add(Runs& other) {
    for (const DeviceRange range : other.sorted()) add(range);
  }

  const std::vector<DeviceRange>& sorted() {
    merge();
    return runs_;
  }

  std::uint64_t blocks() {
    std::uint64_t count = 0;
    for (const DeviceRange run : sorted()) count += run.blocks;
    return count;
  }

  // Divides the device into windows of `width` blocks. Calls visit(first block, runs) for each
  // that is not empty, with the runs cut to the window.
  template <class Visit>
  Result<void> for_each_window(std::uint64_t width, Visit visit) {
    std::uint64_t first = 0;
    std::vector<DeviceRange> inside;
    for (const DeviceRange run : sorted()) {
      for (std::uint64_t at = run.block; at < run.end(); at = inside.back().end()) {
        if (at >= first + width && !inside.empty())
          ETCFS_CHECK(visit(first, std::exchange(inside, {})));
        first = at - at % width;
        inside.push_back({at, std::min(run.end(), first + width) - at});
      }
    }
    return inside.empty() ? Result<void>() : visit(first, inside);
  }

 private:
  void merge() {
    if (merged_ == runs_.size()) return;
    std::ranges::sort(runs_, {}, &DeviceRange::block);
    merged_ = 1;
    for (const DeviceRange run : runs_) {
      DeviceRange& last = runs_[merged_ - 1];
      if (run.block <= last.end())
        last.blocks = std::max(last.end(), run.end()) - last.block;
      else
        runs_[merged_++] = run;
    }
    runs_.resize(merged_);
  }

  std::vector<DeviceRange> runs_;
  std::size_t merged_ = 0;  // so many at the start are sorted and apart
};

class Converter {
 public:
  Converter(const Backup& backup, const meta::Keys& keys, const RecordSink& sink,
            const OnProgress& on_progress)
      : header_(backup.header),
        manifest_(*backup.manifest),
        keys_(keys),
        volume_keys_(keys),
        put_(sink),
        on_progress_(on_progress) {}

  Result<void> run() {
    if (manifest_.families().back() >= header_.next_family) return Reason::kCorrupt;
    ETCFS_CHECK(manifest_.table().scan({}, [this](const auto& record) -> Result<bool> {
      on_progress_("entries", record.position + 1, manifest_.table().records());
      ETCFS_CHECK(take_record(record.key, record.value));
      return true;
    }));
    ETCFS_TRY(const auto root, manifest_.inode(kRootIno));
    if (!root) return Reason::kCorrupt;
    ETCFS_CHECK(manifest_.for_each_inode(
        [this](Ino ino, meta::Inode inode) { return put_inode(ino, std::move(inode)); }));
    ETCFS_CHECK(put_volumes());
    ETCFS_CHECK(put_snapshot());
    return put_space();
  }

 private:
  struct Volume {
    meta::Volume record;
    meta::Amount usage;
    bool borrows = false;
    volume::OwnerAmounts owner_limits;
    volume::OwnerTally owners;  // only with such limits
  };

  Result<void> take_record(std::string_view key, std::string_view value) {
    const meta::Keys& source = volume::manifest_keys();
    if (!key.starts_with(source.prefix())) return Reason::kCorrupt;
    const std::string_view rest = key.substr(source.prefix().size());
    const std::string_view kind = rest.substr(0, rest.find('/'));
    if (kind == "i" || kind == "x" || kind == "super" || kind == "~families") return {};
    if (kind == "ownlimit") return take_owner_limit(key, value);
    if (kind == "d") {
      const auto entry = source.parse_dirent(key);
      if (!entry || !meta::decode_dirent(value)) return Reason::kCorrupt;
      entry_usage_[entry->directory] += meta::entry_usage(entry->name);
    } else if (const auto parsed = meta::VolumeKeys(source).parse(key);
               parsed && kind == "volume") {
      ETCFS_TRY(volumes_[parsed->volume].record, meta::decode_volume(value));
      return {};
    } else if (parsed && kind == "vfam") {
      ETCFS_TRY(meta::VolumeFamilies families, meta::decode_volume_families(value));
      families.spare = 0;  // the lost history may have used these numbers
      return put_(volume_keys_.family_block(parsed->volume, Family{parsed->number}),
                  encode(families));
    } else {
      return Reason::kCorrupt;
    }
    return put_(keys_.prefix() + std::string(rest), std::string(value));
  }

  Result<void> take_owner_limit(std::string_view key, std::string_view value) {
    const auto parsed = meta::QuotaKeys(volume::manifest_keys()).parse(key);
    if (!parsed) return Reason::kCorrupt;
    ETCFS_TRY(volumes_[parsed->id.volume].owner_limits[*parsed->id.owner],
              meta::decode_owner_limit(value));
    return {};
  }

  Result<void> put_owners(VolumeId id, const Volume& of) {
    if (of.owner_limits.empty()) return {};
    const meta::QuotaKeys keys(keys_);
    const bool metadata = (header_.super.incompatible_features & meta::kFeatureOwnerMetadata) != 0;
    ETCFS_CHECK(put_(keys.mark(id), meta::encode(meta::OwnerMark{true, metadata})));
    return volume::put_owner_records(keys, id, of.owner_limits, of.owners.sums(metadata), put_);
  }

  // The manifest has dropped unwritten extents, so the rest may now fit into the inode.
  Result<void> put_inode(Ino ino, meta::Inode inode) {
    on_progress_("inodes", ++inodes_, static_cast<std::uint64_t>(header_.snapshot.usage.inodes));
    ETCFS_CHECK(count(ino, inode));
    for (auto& [start, value] : volume::split_extents(inode, header_.super.incompatible_features))
      ETCFS_CHECK(put_(meta::extents_key(keys_, ino, start), std::move(value)));
    return put_(keys_.inode(ino), meta::encode(inode));
  }

  Result<void> count(Ino ino, const meta::Inode& inode) {
    Volume none;
    const auto found = volumes_.find(inode.volume);
    if (found == volumes_.end() && inode.volume != VolumeId{}) return Reason::kCorrupt;
    Volume& volume = found == volumes_.end() ? none : found->second;
    volume.usage = volume.usage + meta::inode_usage(inode) + meta::extent_usage(inode.extents);
    if (volume.usage.blocks >= meta::kMaxLimit) return Reason::kCorrupt;
    if (!volume.owner_limits.empty()) volume.owners.add(inode);
    if (const auto entries = entry_usage_.extract(ino)) volume.usage.metadata += entries.mapped();
    for (const meta::Extent& extent : inode.extents) {
      const DeviceRange range{extent.device_block, extent.blocks};
      if (range.block < block::kIdentityBlocks || range.end() > header_.super.device_blocks)
        return Reason::kCorrupt;
      volume.borrows |= extent.borrowed();
      if (volume.borrows && volume.record.origin <= header_.id) return Reason::kCorrupt;
      Runs& blocks = extent.borrowed() ? borrowed_[volume.record.origin] : owned_;
      blocks.add(range);
      if (extent.sum_range().end() > header_.super.device_blocks) return Reason::kCorrupt;
      if (extent.sums.in_block()) blocks.add(extent.sum_range());
    }
    return {};
  }

  // An origin keeps its number, but only the pins of the blocks that its clones still borrow.
  Result<void> put_volumes() {
    for (auto& [id, volume] : volumes_) {
      if (volume.record.name.empty()) return Reason::kCorrupt;  // it has only limits of owners
      ETCFS_CHECK(put_owners(id, volume));
      if (volume.borrows)
        ETCFS_CHECK(put_(volume_keys_.clone(volume.record.origin, id), {}));
      else
        volume.record.origin = {};
      ETCFS_CHECK(put_(volume_keys_.volume(id), meta::encode(volume.record)));
      if (const VolumeId lineage = volume.record.lineage; lineage != VolumeId{})
        ETCFS_CHECK(put_(volume_keys_.lineage(lineage), meta::encode_number(id.v)));
      ETCFS_CHECK(put_(volume_keys_.folded_usage(id), meta::encode(volume.usage)));
    }
    for (auto& [id, runs] : borrowed_) {
      const meta::Snapshot origin{.name = std::string(kOriginName),
                                  .created = header_.snapshot.created,
                                  .usage = {.blocks = static_cast<std::int64_t>(runs.blocks())},
                                  .removed = true};
      ETCFS_CHECK(put_(volume_keys_.snapshot(id), meta::encode(origin)));
      ETCFS_CHECK(put_pins(id, runs));
    }
    return {};
  }

  Result<void> put_snapshot() {
    const SnapshotId id = header_.id;
    const meta::Snapshot& snapshot = header_.snapshot;
    const std::span blocks(header_.blocks);
    for (std::size_t at = 0; at < blocks.size(); at += kRangesPerPart) {
      const auto part = blocks.subspan(at, std::min(kRangesPerPart, blocks.size() - at));
      ETCFS_CHECK(put_(volume_keys_.manifest_part(id, at / kRangesPerPart),
                       meta::encode_freed({part.begin(), part.end()})));
    }
    ETCFS_CHECK(put_(volume_keys_.snapshot(id), meta::encode(snapshot)));
    ETCFS_CHECK(put_(volume_keys_.snapshot_name({}, snapshot.name), meta::encode_number(id.v)));
    if (header_.damaged) return {};
    const auto created = static_cast<std::uint64_t>(std::max<std::int64_t>(snapshot.created, 0));
    return put_(volume_keys_.backup(id), meta::encode_number(created));
  }

  Result<void> put_pins(SnapshotId id, Runs& runs) {
    const std::uint64_t arena_blocks = header_.super.arena_blocks;
    const auto put_part = [&](std::uint64_t, const std::vector<DeviceRange>& in) -> Result<void> {
      block::BlockSet blocks;
      for (const DeviceRange range : in) blocks.add(range);
      for (meta::PutOp& pin : volume::pin_records(volume_keys_, arena_blocks, id, blocks))
        ETCFS_CHECK(put_(std::move(pin.key), std::move(pin.value)));
      return {};
    };
    return runs.for_each_window(std::min(arena_blocks, meta::kPinPartBlocks), put_part);
  }

  Result<void> put_space() {
    Runs held;
    held.add(owned_);
    for (auto& [id, runs] : borrowed_) held.add(runs);
    borrowed_.clear();
    ETCFS_CHECK(put_pins(header_.id, held));

    std::uint64_t expected = held.blocks();
    for (const DeviceRange range : header_.blocks) {
      expected += range.blocks;
      owned_.add(range);
      held.add(range);
    }
    if (held.blocks() != expected) return Reason::kCorrupt;  // a file lies in the manifest

    ETCFS_CHECK(owned_.for_each_window(meta::kArenaChunkBlocks, [this](auto first, const auto& in) {
      return put_map_chunk(first, in);
    }));
    for (const auto& [n, list] : full_chunks_)
      ETCFS_CHECK(put_(keys_.amap(n, meta::kFullChunkList), *meta::encode_full_chunks(list)));
    return held.for_each_window(header_.super.arena_blocks, [this](auto first, const auto& in) {
      meta::Arena arena{.used_blocks = used_blocks_[arena_of(first)]};
      for (const DeviceRange range : in) arena.retained_blocks += range.blocks;
      arena.retained_blocks -= arena.used_blocks;
      return put_(keys_.arena(arena_of(first)), meta::encode(arena));
    });
  }

  Result<void> put_map_chunk(std::uint64_t first, const std::vector<DeviceRange>& runs) {
    std::string bits(meta::kArenaChunkBlocks / 8, '\0');
    for (const DeviceRange run : runs) {
      used_blocks_[arena_of(first)] += run.blocks;
      meta::set_bits(bits, {run.block - first, run.blocks});
    }
    const auto chunk =
        static_cast<std::uint32_t>(first % header_.super.arena_blocks >> meta::kArenaChunkShift);
    if ((header_.super.incompatible_features & meta::kFeatureFullChunks) == 0 ||
        chunk >= meta::FullChunks().size() || bits != meta::full_chunk_bits())
      return put_(keys_.amap(arena_of(first), chunk),
                  meta::encode_chunk(bits, header_.super.incompatible_features));
    full_chunks_[arena_of(first)].set(chunk);
    return {};
  }

  ArenaNo arena_of(std::uint64_t block) const {
    return ArenaNo{static_cast<std::uint32_t>(block / header_.super.arena_blocks)};
  }

  const Header& header_;
  volume::Manifest& manifest_;
  const meta::Keys& keys_;
  const meta::VolumeKeys volume_keys_;
  const RecordSink& put_;
  std::map<Ino, std::int64_t> entry_usage_;  // of the directories whose inode is still to come
  const OnProgress& on_progress_;
  std::uint64_t inodes_ = 0;
  std::map<VolumeId, Volume> volumes_;
  Runs owned_;
  std::map<SnapshotId, Runs> borrowed_;  // by origin
  std::map<ArenaNo, std::uint64_t> used_blocks_;
  std::map<ArenaNo, meta::FullChunks> full_chunks_;
};

}  // namespace

Result<void> for_each_record(const Backup& backup, const meta::Keys& keys, const RecordSink& sink,
                             const OnProgress& on_progress) {
  return Converter(backup, keys, sink, on_progress).run();
}

Result<void> verify(const Backup& backup, const OnProgress& on_progress) {
  return for_each_record(
      backup, volume::manifest_keys(), [](const auto&, const auto&) { return Result<void>(); },
      [&](std::string_view phase, std::uint64_t done, std::uint64_t total) {
        on_progress(phase == "inodes" ? "checking inodes" : "checking pages", done, total);
      });
}

}  // namespace etcfs::ctl::backup
