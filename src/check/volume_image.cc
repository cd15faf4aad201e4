#include "check/volume_image.h"

#include "meta/paged_range.h"
#include "rt/rt.h"
#include "volume/catalog.h"

namespace etcfs::check {
namespace {

using meta::JobKind;
// The smaller page is for values that may have hundreds of kilobytes.
constexpr std::int64_t kPageKeys = 2000, kSmallPageKeys = 256;

class VolumeLoader {
 public:
  VolumeLoader(meta::Kv& kv, const meta::Keys& keys, VolumeId id, Nanos timeout,
               const KeyObserver& on_key)
      : kv_(kv), keys_(keys), id_(id), timeout_(timeout), on_key_(on_key), image_(keys) {
    image_.only_volume = id;
  }

  Result<Image> load() && {
    ETCFS_CHECK(read_records());
    ETCFS_CHECK(read_owners());
    ETCFS_CHECK(read_tree());
    const auto root = image_.inodes.find(Ino(id_, 0));
    if (!records_.volumes.contains(id_) && records_.family_blocks.empty() &&
        !image_.broken.contains(keys_.volume(id_)) && (!root || root->volume != id_))
      return Reason::kNotFound;
    ETCFS_CHECK(read_snapshots());
    if (image_.super) ETCFS_CHECK(read_space());
    return std::move(image_);
  }

 private:
  Result<meta::RangeReply> add(const meta::RangeOp& op) {
    ETCFS_TRY(meta::RangeReply reply, kv_.range(op, image_.revision, rt::now() + timeout_));
    if (image_.revision == Revision{}) image_.revision = reply.revision;
    for (const meta::KeyValue& stored : reply.kvs) {
      image_.add(stored);
      if (on_key_) on_key_(image_, stored);
    }
    return reply;
  }
  Result<void> add_pages(meta::PagedRange pages) {
    while (!pages.done()) {
      ETCFS_TRY(const meta::RangeReply page, add(pages.request()));
      pages.advance(page);
    }
    return {};
  }
  Result<void> add_prefix(const std::string& prefix) {
    return add_pages(meta::PagedRange({prefix, meta::prefix_end(prefix), kSmallPageKeys}));
  }
  Result<void> add_keys(std::initializer_list<std::string> keys) {
    for (const std::string& key : keys) ETCFS_CHECK(add({key}));
    return {};
  }

  Result<void> read_records() {
    ETCFS_CHECK(add_keys({image_.keys.super(), image_.keys.family_counter(), keys_.volume(id_),
                          keys_.job(JobKind::kReclaim, id_), keys_.snapshot_counter()}));
    for (const std::string& prefix :
         {image_.keys.all("epoch"), keys_.family_blocks(id_), keys_.quota_records(id_)})
      ETCFS_CHECK(add_prefix(prefix));
    const auto volume = records_.volumes.find(id_);
    if (volume == records_.volumes.end()) return add_prefix(keys_.snapshot_names(id_));
    if (!volume->second.replaced) {
      const VolumeId lineage = volume->second.lineage_of(id_);
      ETCFS_CHECK(add_prefix(keys_.snapshot_names(lineage)));
      if (lineage != id_) ETCFS_CHECK(add_keys({keys_.lineage(lineage)}));
    }
    origin_ = volume->second.origin;
    // A removed volume's name may belong to another directory by now.
    if (records_.job(JobKind::kReclaim, id_) != nullptr) return {};
    return add_keys({image_.keys.dirent(volume->second.parent, volume->second.name)});
  }

  Result<void> read_owners() {
    const meta::QuotaKeys keys(image_.keys);
    ETCFS_CHECK(add_keys({keys.mark(id_)}));
    ETCFS_CHECK(add_prefix(keys.limits(id_)));
    if (image_.owner_records.empty()) return {};
    ETCFS_CHECK(add_keys({keys_.job(JobKind::kOwners, id_)}));
    return add_prefix(keys.owner_records(id_));
  }

  // Ascending and disjoint. The root's family is included even if its vfam/ record is lost.
  std::vector<volume::FamilyRange> families() const {
    std::vector<volume::FamilyRange> ranges{{id_, Family{id_.v + 1}}};
    for (const auto& [first, block] : records_.family_blocks)
      if (first > ranges.back().end)
        ranges.push_back({first, block.end});
      else
        ranges.back().end = std::max(ranges.back().end, block.end);
    return ranges;
  }

  Result<void> read_tree() {
    const meta::Keys& keys = image_.keys;
    const std::vector<volume::FamilyRange> ranges = families();
    for (const std::string_view kind : {"d", "i", "x"})
      for (const volume::FamilyRange range : ranges) {
        meta::RangeOp op = volume::tree_range(keys, kind, range);
        op.limit = kind == "x" ? kSmallPageKeys : kPageKeys;
        ETCFS_CHECK(add_pages(meta::PagedRange::of_families(keys, kind, op, range.end)));
      }
    for (const auto [first, end] : ranges)
      ETCFS_CHECK(add_pages(
          meta::PagedRange({keys.orphan(Ino(first, 0)), keys.orphan(Ino(end, 0)), kPageKeys})));
    return {};
  }

  Result<void> read_snapshots() {
    std::set<SnapshotId> ids;
    for (const auto& [name, id] : records_.snapshot_names) ids.insert(id);
    if (origin_ != SnapshotId{}) {
      ids.insert(origin_);
      ETCFS_CHECK(add_keys({keys_.clone(origin_, id_)}));
    }
    for (const SnapshotId id : ids) {
      ETCFS_CHECK(add_keys(
          {keys_.snapshot(id), keys_.job(JobKind::kRelease, id), keys_.job(JobKind::kSettle, id)}));
      ETCFS_CHECK(add_prefix(keys_.manifest_parts(id)));
    }
    const auto origin = records_.snapshots.find(origin_);
    if (origin == records_.snapshots.end() || origin->second.removed) return {};
    return add_keys({keys_.snapshot_name(origin->second.volume, origin->second.name)});
  }

  void note_arenas(meta::DeviceRange range, std::set<ArenaNo>& arenas) const {
    const meta::Super& super = *image_.super;
    const std::uint64_t end = std::min(range.end(), super.device_blocks);
    for (auto n = range.block / super.arena_blocks; n * super.arena_blocks < end; ++n)
      arenas.insert(ArenaNo{static_cast<std::uint32_t>(n)});
  }

  Result<void> read_space() {
    std::set<ArenaNo> mapped, pinned;
    const auto note = [&](const std::vector<meta::Extent>& extents) {
      for (const meta::Extent& e : extents)
        for (const meta::DeviceRange range : {{e.device_block, e.blocks}, e.sum_range()})
          note_arenas(range, e.borrowed() ? pinned : mapped);
    };
    for (const auto& [ino, inode] : image_.inodes) note(inode.extents);
    for (const auto& [ino, chunks] : image_.external)
      for (const auto& [chunk, extents] : chunks) note(extents);
    for (const auto& [id, parts] : records_.manifests)
      for (const meta::DeviceRange range : records_.manifest_blocks(id)) note_arenas(range, mapped);
    for (const ArenaNo n : mapped) {
      ETCFS_CHECK(add_prefix(image_.keys.arena_map(n)));
      ETCFS_CHECK(add_prefix(image_.keys.arena_freed(n)));
    }
    if (origin_ == SnapshotId{}) return {};
    // The image has no other member of the origin's chain.
    const volume::RangeReader read = [this](const meta::RangeOp& op, Revision at) {
      return kv_.range(op, at, rt::now() + timeout_);
    };
    const auto origin = records_.snapshots.find(origin_);
    const VolumeId lineage = origin == records_.snapshots.end() ? id_ : origin->second.volume;
    ETCFS_TRY(const auto pins, volume::read_whole_pins(read, image_.keys, lineage, origin_, pinned,
                                                       image_.revision));
    for (const meta::KeyValue& record : pins) image_.add(record);
    return {};
  }

  meta::Kv& kv_;
  const meta::VolumeKeys keys_;
  const VolumeId id_;
  const Nanos timeout_;
  const KeyObserver& on_key_;
  Image image_;
  const VolumeRecords& records_ = image_.volume_records;
  SnapshotId origin_;
};

}  // namespace

Result<Image> load_volume_image(meta::Kv& kv, const meta::Keys& keys, VolumeId id,
                                Nanos page_timeout, const KeyObserver& on_key) {
  constexpr int kTries = 3;
  for (int tries = 1;; ++tries) {
    auto image = VolumeLoader(kv, keys, id, page_timeout, on_key).load();
    if (image || image.error() != Reason::kCompacted || tries == kTries) return image;
  }
}

}  // namespace etcfs::check
