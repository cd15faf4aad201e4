#include "fs/snapshots/snapshot_views.h"

#include <sys/stat.h>

#include <algorithm>

#include "volume/stored_manifest.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxIdleViews = 8, kMaxCachedInodes = 256, kMaxSummaries = 32768;

// The numbers of file versions: 60 bits of a hash above this base.
constexpr std::uint64_t kVersionBase = Ino(meta::kFirstViewFamily, 0).v | std::uint64_t{1} << 60;

// Backup programs store the result, so it must be the same in every release.
constexpr std::uint64_t mix_version(std::uint64_t hash, std::uint64_t value) {
  hash = (hash ^ value) + 0x9e3779b97f4a7c15;  // SplitMix64
  hash = (hash ^ hash >> 30) * 0xbf58476d1ce4e5b9;
  hash = (hash ^ hash >> 27) * 0x94d049bb133111eb;
  return hash ^ hash >> 31;
}

}  // namespace

Result<Ino> SnapshotView::shown(Ino stored) const {
  ETCFS_TRY(const std::uint64_t rank, manifest_->rank(stored.family()));
  return Ino(Family{top_.v - rank}, stored.index());
}

Ino SnapshotView::stored(Ino shown) const {
  return {manifest_->families().at(top_.v - shown.family().v), shown.index()};
}

// All snapshots have the st_dev of the mount, and diff(1) does not compare files with equal
// numbers. So the number covers the file's blocks, which cannot change while a snapshot has them.
// Directories keep their own numbers for the same reason, and files with several links because
// archivers would link them across snapshots. In a copy, a directory's new number also tells
// `tar --listed-incremental` to read files whose times are older than their arrival.
Result<FileSummary> SnapshotView::summarize(Ino shown, const meta::Inode& inode) {
  FileSummary summary{shown};
  std::uint64_t hash = 0;
  const auto add = [&hash](auto... values) {
    ((hash = mix_version(hash, static_cast<std::uint64_t>(values))), ...);
  };
  add(stored(shown).v, inode.size, inode.ctime.sec, inode.ctime.nsec);
  meta::Extent run;
  const auto end_run = [&] {
    if (run.blocks > 0) add(run.file_block, run.device_block, run.blocks);
  };
  ETCFS_CHECK(extents(shown, inode).for_each([&](const meta::Extent& next) {
    // Adding checksums divides the extents, but leaves the file as it is.
    if (next.sums.empty() || next.file_block != run.file_end() ||
        next.device_block != run.device_block + run.blocks) {
      end_run();
      run = {next.file_block, next.device_block};
    }
    run.blocks += next.blocks;
    summary.blocks += next.blocks;
    return Result<void>();
  }));
  end_run();
  summary.version = hash;
  if (S_ISREG(inode.mode) && inode.nlink == 1) summary.st_ino = Ino{kVersionBase | hash >> 4};
  return summary;
}

Result<std::shared_ptr<const meta::Inode>> SnapshotView::inode(Ino shown) {
  if (const auto cached = inodes_.find(shown); cached != inodes_.end()) return cached->second;
  ETCFS_TRY(std::optional<meta::Inode> inode, manifest_->stored_inode(stored(shown)));
  if (!inode) return Reason::kStale;
  if (inodes_.size() >= kMaxCachedInodes) inodes_.clear();
  return inodes_[shown] = std::make_shared<const meta::Inode>(std::move(*inode));
}

// Snapshot numbers descend, so the first one from the family on is the only candidate.
Result<ViewRef> SnapshotViews::load(Family family) const {
  const meta::VolumeKeys& keys = d_.catalog.keys();
  ETCFS_TRY(const meta::RangeReply found,
            d_.catalog.read({keys.snapshot(family),
                             meta::prefix_end(d_.catalog.tree_keys().all("snapshot")), 1}));
  if (found.kvs.empty()) return Reason::kStale;
  const auto key = keys.parse(found.kvs[0].key);
  if (!key) return Reason::kCorrupt;
  ETCFS_TRY(meta::Snapshot record, meta::decode_snapshot(found.kvs[0].value));
  const std::uint64_t rank = key->snapshot.v - family.v;
  if (record.removed || rank >= record.numbers()) return Reason::kStale;
  const Family top{key->snapshot.v - (rank < record.families ? 0 : record.families)};
  ETCFS_TRY(const auto blocks, d_.catalog.manifest_blocks(key->snapshot, found.revision));
  ETCFS_TRY(auto manifest, volume::open_stored(d_.device, blocks, record.manifest_bytes));
  if (manifest->families().size() != record.families) return Reason::kCorrupt;
  return std::make_shared<SnapshotView>(key->snapshot, top, std::move(record), std::move(manifest));
}

Result<ViewRef> SnapshotViews::open(Family family) {
  const auto has_family = [family](const ViewRef& view) { return view->contains(family); };
  for (;;) {
    if (const auto found = std::find_if(views_.begin(), views_.end(), has_family);
        found != views_.end()) {
      views_.splice(views_.begin(), views_, found);
      return views_.front();
    }
    const std::uint64_t removals = removals_;
    Result<ViewRef> loaded = load(family);
    ETCFS_CHECK(d_.lease.wait());
    if (removals != removals_ || (!loaded && loaded.error() == Reason::kCompacted)) continue;
    if (!loaded) return loaded;
    if (std::any_of(views_.begin(), views_.end(), has_family)) continue;
    // A view in use stays in the list, so that close() finds it.
    std::size_t idle = 0;
    views_.remove_if(
        [&idle](const ViewRef& view) { return view.use_count() == 1 && ++idle >= kMaxIdleViews; });
    views_.push_front(*loaded);
    return loaded;
  }
}

Result<FileSummary> SnapshotViews::summary(SnapshotView& view, Ino shown,
                                           const meta::Inode& inode) {
  if (!inode.external_extents) return view.summarize(shown, inode);
  if (const auto cached = summaries_.find(shown); cached != summaries_.end()) return cached->second;
  ETCFS_TRY(const FileSummary made, view.summarize(shown, inode));
  if (summaries_.size() >= kMaxSummaries) summaries_.clear();
  return summaries_[shown] = made;
}

// With a valid lease this epoch is current, so the blocks stay pinned until it has closed the view.
Result<void> SnapshotViews::confirm(const SnapshotView& view) const {
  ETCFS_CHECK(d_.lease.wait());
  return view.closed() ? Reason::kStale : Result<void>();
}

void SnapshotViews::close(SnapshotId id) {
  ++removals_;
  views_.remove_if([id](const ViewRef& view) {
    if (view->id() == id) view->close();
    return view->closed();
  });
}

}  // namespace etcfs::fs
