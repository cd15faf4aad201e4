#include "fs/snapshots/snapshot_tree.h"

#include <fcntl.h>
#include <sys/stat.h>

#include "base/path_walk.h"
#include "base/text.h"
#include "fs/file/extent_map.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

// What the kernel has of a snapshot never becomes wrong, except for the snapshots' own names.
constexpr Nanos kTimeout = 10s;
constexpr Handle kViewHandle = UINT64_MAX;
constexpr std::uint64_t kFirstOffset = 2;  // of a listing, after "." and ".."
constexpr std::uint64_t kIndexBase = Ino(meta::kFirstViewFamily, 0).v;

// The `.snapshots` directory of a volume. That of volume 0 is `.etcfs-backups`.
Ino index_of(VolumeId volume) { return Ino{kIndexBase + volume.v}; }
bool is_index(Ino ino) { return ino.family() < meta::kLastSnapshot; }
VolumeId volume_of(Ino index) { return VolumeId{index.v - kIndexBase}; }

Attr attr_of(FileSummary summary, const meta::Inode& rec) {
  const std::uint64_t size = S_ISDIR(rec.mode) ? kBlockBytes : rec.size + rec.symlink.size();
  const std::uint64_t blocks512 = summary.blocks * (kBlockBytes / 512);
  return {summary.st_ino, rec.mode, rec.uid,   rec.gid,   rec.nlink, size,
          blocks512,      rec.rdev, rec.atime, rec.mtime, rec.ctime, rec.btime};
}

// Without cached attributes, each permission check of the kernel sends a GETATTR. That is the only
// request by which access(2) can learn that a file is read-only (fuse/procfs/write_checks.h).
Nanos attr_timeout_of(const meta::Inode& rec) {
  return S_ISREG(rec.mode) || S_ISDIR(rec.mode) ? Nanos{0} : kTimeout;
}

// NFS and SMB clients cache a listing until its time differs. No record has the time of a removal,
// so the seconds are those of the newest snapshot, and the nanoseconds a hash of all numbers.
Result<WallTime> time_of_listing(const volume::Catalog& catalog, VolumeId lineage, WallTime empty) {
  ETCFS_TRY(const std::vector<SnapshotId> ids, catalog.live_snapshots(lineage));
  if (ids.empty()) return empty;
  const auto newest = catalog.snapshot(std::ranges::min(ids));
  WallTime time{newest ? newest->record.created : empty.sec};
  std::uint64_t hash = 0;
  for (const SnapshotId id : ids) hash = (hash * 1'000'003 + id.v) % 999'999'937;
  time.nsec = static_cast<decltype(time.nsec)>(hash);
  return time;
}

// Like map_at(). May block.
Result<MapRun> load_run(volume::ExtentCursor& extents, std::uint64_t block, std::uint64_t end) {
  ETCFS_TRY(const meta::Extent* next, extents.find(block));
  if (!next || next->file_block > block)
    return MapRun{.blocks = (next ? std::min(next->file_block, end) : end) - block};
  return MapRun{.kind = next->unwritten() ? MapRun::Kind::kUnwritten : MapRun::Kind::kData,
                .blocks = std::min(next->file_end(), end) - block,
                .device_block = next->device_block + (block - next->file_block),
                .extent = next};
}

}  // namespace

Result<Entry> SnapshotTree::entry_of(SnapshotView& view, Ino ino) {
  ETCFS_TRY(const auto inode, view.inode(ino));
  ETCFS_TRY(const FileSummary summary, d_.views.summary(view, ino, *inode));
  return Entry{ino, attr_of(summary, *inode), attr_timeout_of(*inode), kTimeout};
}

template <class Body>
auto SnapshotTree::with_view(Ino ino, const Body& body)
    -> decltype(body(std::declval<SnapshotView&>(), ino)) {
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  const auto attempt = [&](Ino at) -> decltype(body(std::declval<SnapshotView&>(), ino)) {
    ETCFS_TRY(const ViewRef view, d_.views.open(at.family()));
    auto result = body(*view, at);
    ETCFS_CHECK(d_.views.confirm(*view));
    return result;
  };
  for (Ino at = d_.successors.current(ino);;) {
    auto result = attempt(at);
    if (result || result.error() != Reason::kStale) return result;
    ETCFS_TRY(at, d_.successors.follow(ino, at));
  }
}

Result<std::optional<Entry>> SnapshotTree::enter(Ino directory) {
  if (meta::in_snapshots(directory)) return std::optional<Entry>();
  const auto inode = d_.runner.lock_inode(Access::kRead, directory, LockMode::kShared);
  if (!inode || !(*inode)->is_volume_root()) return std::optional<Entry>();
  ETCFS_TRY(Entry entry, lookup_handle(index_of(directory.family())));
  entry.entry_timeout = kTimeout;
  return std::optional(entry);
}

Result<Entry> SnapshotTree::enter_backups() {
  const std::string names = d_.catalog.keys().snapshot_names({});
  ETCFS_TRY(const meta::RangeReply found,
            d_.catalog.read({.key = names, .end = meta::prefix_end(names), .count_only = true}));
  return found.count == 0 ? Entry{} : lookup_handle(index_of({}));
}

Result<std::shared_ptr<const meta::Inode>> SnapshotTree::record(Ino ino) {
  if (!is_index(ino))
    return with_view(ino, [](SnapshotView& view, Ino at) { return view.inode(at); });
  // Only root may enter: a backup has the files of all volumes, with their former permissions.
  if (ino == index_of({}))
    return std::make_shared<const meta::Inode>(meta::Inode{.mode = S_IFDIR | 0500, .nlink = 1});
  if (last_index_.ino == ino && rt::now() < last_index_.expiry) return last_index_.record;
  const auto volume = d_.catalog.volume(volume_of(ino));
  if (!volume) return volume.error() == Reason::kNotFound ? Reason::kStale : volume.error();
  const WallTime created{volume->record.created};
  const VolumeId lineage = volume->record.lineage_of(volume_of(ino));
  ETCFS_TRY(const WallTime changed, time_of_listing(d_.catalog, lineage, created));
  // A link count of 1 tells find(1) that the number of subdirectories is unknown.
  const meta::Inode index{.mode = S_IFDIR | 0555,
                          .nlink = 1,
                          .atime = created,
                          .mtime = changed,
                          .ctime = changed,
                          .btime = created};
  last_index_ = {ino, std::make_shared<const meta::Inode>(index), rt::now() + kTimeout, lineage};
  return last_index_.record;
}

Result<VolumeId> SnapshotTree::lineage_of(Ino index) {
  if (last_index_.ino == index) return last_index_.lineage;
  return d_.catalog.lineage(volume_of(index));
}

Result<AttrReply> SnapshotTree::getattr(Ino ino) {
  if (!is_index(ino)) {
    // The kernel asks before it enters a directory. Damage of its entries only ends the succession.
    ETCFS_TRY(Entry entry, with_view(ino, [&](SnapshotView& view, Ino at) {
                if (at == ino && ino.is_directory()) (void)d_.successors.remember(view, ino);
                return entry_of(view, at);
              }));
    if (const auto origin = d_.successors.origin_of(ino)) entry.attr.ino = origin->st_ino;
    return AttrReply{entry.attr, entry.attr_timeout};
  }
  ETCFS_TRY(const auto inode, record(ino));
  return AttrReply{attr_of(FileSummary{ino}, *inode), attr_timeout_of(*inode)};
}

Result<Entry> SnapshotTree::lookup_handle(Ino ino) {
  ETCFS_TRY(const AttrReply reply, getattr(ino));
  return Entry{ino, reply.attr, reply.attr_timeout};
}

Result<Entry> SnapshotTree::lookup(const Caller&, Ino parent, std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  if (is_index(parent)) {
    ETCFS_TRY(const VolumeId lineage, lineage_of(parent));
    ETCFS_TRY(const SnapshotId id, d_.catalog.snapshot_named(lineage, name));
    const Result<Entry> entry = lookup_handle(Ino(id, 0));
    return !entry && entry.error() == Reason::kStale ? Reason::kNotFound : entry;
  }
  return with_view(parent, [&](SnapshotView& view, Ino at) -> Result<Entry> {
    ETCFS_TRY(const auto dirent, view.manifest().entry(view.stored(at), name));
    if (!dirent) return Entry{};  // not cached, so that its removal can fail with EROFS
    ETCFS_TRY(const Ino ino, view.shown(dirent->ino));
    return entry_of(view, ino);
  });
}

Result<Ino> SnapshotTree::parent_of(Ino directory) {
  if (directory == index_of({})) return kRootIno;
  if (is_index(directory)) return Ino(volume_of(directory), 0);
  return with_view(directory, [this](SnapshotView& view, Ino at) -> Result<Ino> {
    if (at == view.root()) {
      ETCFS_TRY(const VolumeId volume, d_.catalog.current_number(view.record().volume));
      return index_of(volume);
    }
    ETCFS_TRY(const auto inode, view.inode(at));
    if (view.is_in_copy() && inode->parent == view.manifest().root()) {
      ETCFS_TRY(const VolumeId copy, d_.catalog.current_number(view.record().volume));
      return Ino(copy, 0);
    }
    return view.shown(inode->parent);
  });
}

Result<Entry> SnapshotTree::lookup_parent(Ino directory) {
  ETCFS_TRY(const Ino parent, parent_of(directory));
  return meta::in_snapshots(parent) ? lookup_handle(parent) : d_.live.lookup_handle(parent);
}

Result<std::uint32_t> SnapshotTree::flags(Ino ino) {
  ETCFS_TRY(const auto inode, record(ino));
  return inode->flags;
}

Result<std::string> SnapshotTree::readlink(Ino ino) {
  ETCFS_TRY(const auto inode, record(ino));
  return inode->symlink;
}

Result<std::string> SnapshotTree::getxattr(Ino ino, std::string_view name) {
  ETCFS_TRY(const auto inode, record(ino));
  const std::string* value = meta::find_xattr(*inode, name);
  if (!value) return Reason::kNoAttribute;
  return *value;
}

Result<std::string> SnapshotTree::listxattr(const Caller& caller, Ino ino) {
  ETCFS_TRY(const auto inode, record(ino));
  return permissions::listed_xattrs(caller, *inode);
}

Result<OpenReply> SnapshotTree::open(const Caller& caller, Ino ino, int open_flags) {
  if ((open_flags & O_ACCMODE) != O_RDONLY || (open_flags & O_TRUNC)) return Reason::kReadOnly;
  ETCFS_CHECK(with_view(ino, [&](SnapshotView& view, Ino at) -> Result<void> {
    ETCFS_CHECK(view.inode(at));
    if (at == ino) (void)d_.successors.remember(view, ino);
    return {};
  }));
  const Handle handle = d_.opens.open(ino, open_flags, /*directory=*/false, /*direct=*/false);
  d_.reply_cache.record(caller, ino, handle);
  return OpenReply{.handle = handle, .keep_cache = true};
}

Result<OpenReply> SnapshotTree::opendir(Ino ino) {
  ETCFS_CHECK(record(ino));
  return OpenReply{.handle = kViewHandle, .keep_cache = true};
}

Result<ReadReply> SnapshotTree::read(Ino ino, Handle, std::uint64_t offset, std::size_t size,
                                     bool) {
  auto data = with_view(ino, [&](SnapshotView& view, Ino at) -> Result<ReadReply> {
    ETCFS_TRY(const auto inode, view.inode(at));
    ReadReply reply;
    if (offset >= inode->size || size == 0) return reply;
    const std::uint64_t bytes = std::min<std::uint64_t>(size, inode->size - offset);
    const std::uint64_t first = offset >> kBlockShift, end = blocks_of(offset + bytes);
    block::Buffer& buffer =
        reply.owned.emplace_back(block::Buffer::scratch((end - first) << kBlockShift));
    volume::ExtentCursor extents = view.extents(at, *inode);
    for (std::uint64_t b = first; b < end;) {
      ETCFS_TRY(const MapRun run, load_run(extents, b, end));
      const auto into =
          buffer.span().subspan((b - first) << kBlockShift, run.blocks << kBlockShift);
      if (run.kind == MapRun::Kind::kData)
        ETCFS_CHECK(d_.reader.read(run.extent->slice(b, run.blocks), into));
      else
        std::fill(into.begin(), into.end(), std::byte{});
      b += run.blocks;
    }
    reply.pieces.emplace_back(buffer.data() + offset % kBlockBytes, bytes);
    return reply;
  });
  if (!data && data.error() == Reason::kChecksum)
    d_.damage.report_data(ino, data.message(),
                          [this, ino] { return path_of(ino).value_or(unknown_path(ino)); });
  return data;
}

Result<std::string> SnapshotTree::path_of(Ino ino) {
  return with_view(ino, [&](SnapshotView& view, Ino at) -> Result<std::string> {
    ETCFS_TRY(const auto place, d_.catalog.place_of(view.record()));
    const std::string volume = d_.damage.path_of(place.first);
    return path_below(
        volume, (view.is_in_copy() ? "" : place.second) + view.manifest().path_of(view.stored(at)));
  });
}

Result<std::uint64_t> SnapshotTree::lseek(Ino ino, std::uint64_t offset, SeekWhat what) {
  return with_view(ino, [&](SnapshotView& view, Ino at) -> Result<std::uint64_t> {
    ETCFS_TRY(const auto inode, view.inode(at));
    ETCFS_TRY(const FileSummary summary, d_.views.summary(view, at, *inode));
    volume::ExtentCursor extents = view.extents(at, *inode);
    Result<MapRun> run = MapRun{};
    auto found = seek_in(inode->size, offset, what, [&](std::uint64_t block, std::uint64_t end) {
      const MapRun rest{MapRun::Kind::kData, end - block};
      if (summary.blocks == end) return rest;  // the file has no hole
      run = load_run(extents, block, end);
      return run.value_or(rest);
    });
    if (!run) return run.failure();
    return found;
  });
}

// The offset behind a snapshot grows with its age, so a listing survives creations and removals.
Result<void> SnapshotTree::list_snapshots(Ino index, std::uint64_t offset, const DirFiller& fill) {
  ETCFS_TRY(const VolumeId lineage, lineage_of(index));
  ETCFS_TRY(const auto names, d_.catalog.list(d_.catalog.keys().snapshot_names(lineage)));
  std::map<std::uint64_t, std::pair<std::string, SnapshotId>> by_offset;
  for (const meta::KeyValue& stored : names) {
    const auto key = d_.catalog.keys().parse(stored.key);
    ETCFS_TRY(const std::uint64_t id, meta::decode_number(stored.value));
    if (!key) return Reason::kCorrupt;
    by_offset[kFirstOffset + 1 + meta::kFirstSnapshot.v - id] = {key->name, SnapshotId{id}};
  }
  for (auto it = by_offset.upper_bound(offset); it != by_offset.end(); ++it)
    if (!fill({it->second.first, Ino(it->second.second, 0), FileType::kDirectory, it->first}))
      break;
  return {};
}

Result<void> SnapshotTree::readdir(Ino ino, std::uint64_t offset, bool plus,
                                   const DirFiller& fill) {
  if (offset < 1 && !fill({".", ino, FileType::kDirectory, 1})) return {};
  if (offset < kFirstOffset) {
    ETCFS_TRY(const Ino parent, parent_of(ino));
    if (!fill({"..", parent, FileType::kDirectory, kFirstOffset})) return {};
  }
  if (is_index(ino)) return list_snapshots(ino, offset, fill);
  bool begun = false;
  return with_view(ino, [&](SnapshotView& view, Ino at) -> Result<void> {
    if (std::exchange(begun, true)) return Reason::kStale;  // the reply has unconfirmed entries
    ETCFS_TRY(const Successors::Listing listing, d_.successors.listing(ino, view, at));
    const auto add = [&](const volume::Manifest::Entry& stored) -> Result<bool> {
      DirItem item{.name = stored.name,
                   .type = static_cast<FileType>(stored.dirent.type),
                   .next_offset = kFirstOffset + listing.offset_of(stored.position + 1)};
      ETCFS_TRY(item.ino, view.shown(stored.dirent.ino));
      if (!plus && item.type != FileType::kRegular) return fill(item);
      ETCFS_TRY(const Entry entry, entry_of(view, item.ino));
      item.ino = entry.attr.ino;
      if (plus) item.entry = &entry;
      return fill(item);
    };
    if (offset <= kFirstOffset) return view.manifest().list(view.stored(at), add);
    ETCFS_TRY(const std::uint64_t position, listing.position_of(offset - kFirstOffset));
    return view.manifest().list(view.stored(at), add, position);
  });
}

}  // namespace etcfs::fs
