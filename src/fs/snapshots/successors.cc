#include "fs/snapshots/successors.h"

#include <sys/stat.h>

#include "volume/replicas.h"

namespace etcfs::fs {
namespace {

constexpr unsigned kTagShift = 40;  // of a listing's offsets
constexpr std::uint64_t kTags = 4'194'301;
constexpr std::size_t kOriginsPerSweep = 1024;

}  // namespace

Result<Successors::Origin> Successors::describe(SnapshotView& view, Ino ino) const {
  ETCFS_TRY(const auto inode, view.inode(ino));
  ETCFS_TRY(const FileSummary summary, d_.views.summary(view, ino, *inode));
  Origin origin{.lineage = view.record().volume,
                .stored = view.stored(ino),
                .st_ino = summary.st_ino,
                .version = S_ISDIR(inode->mode) ? 0 : summary.version,
                .btime = inode->btime,
                .ctime = inode->ctime,
                .current = ino};
  if (S_ISDIR(inode->mode))
    ETCFS_CHECK(view.manifest().list(origin.stored, [&origin](const auto& first) -> Result<bool> {
      origin.first_position = first.position;
      return false;
    }));
  return origin;
}

// The root of the view stands for the copy's root, which has its own inode.
Result<void> Successors::remember(SnapshotView& view, Ino ino) {
  if (!view.is_in_copy() || ino == view.root() || origins_.contains(ino)) return {};
  ETCFS_TRY(const Origin origin, describe(view, ino));
  if (origins_.size() >= next_sweep_) drop_closed_files();
  origins_.emplace(ino, origin);
  return {};
}

void Successors::drop_closed_files() {
  std::erase_if(origins_, [this](const auto& item) {
    return !item.first.is_directory() && !d_.opens.info(item.first);
  });
  next_sweep_ = kOriginsPerSweep + 2 * origins_.size();
}

void Successors::add_reference(Ino ino) {
  if (ino.is_directory()) ++directory_lookups_[ino];
}

void Successors::forget(Ino ino, std::uint64_t lookups) {
  if (const auto known = directory_lookups_.find(ino); known != directory_lookups_.end()) {
    known->second -= std::min(known->second, lookups);
    if (known->second > 0) return;
    directory_lookups_.erase(known);
  }
  // The kernel may have looked the file up and opened it again before its FORGET arrives.
  if (!d_.opens.info(ino)) origins_.erase(ino);
}

std::optional<Successors::Origin> Successors::origin_of(Ino ino) const {
  const auto found = origins_.find(ino);
  return found == origins_.end() ? std::nullopt : std::optional(found->second);
}

Ino Successors::current(Ino ino) const {
  const auto found = origins_.find(ino);
  return found == origins_.end() ? ino : found->second.current;
}

Result<Ino> Successors::follow(Ino ino, Ino stale) {
  const std::optional<Origin> origin = origin_of(ino);
  if (!origin) return Reason::kStale;
  const Result<VolumeId> id = d_.catalog.current_number(origin->lineage);
  const auto copy = id ? d_.catalog.volume(*id) : id.failure();
  if (!copy) return copy.error() == Reason::kNotFound ? Reason::kStale : copy.error();
  ETCFS_TRY(const auto shown, volume::shown_snapshot(d_.catalog, *id, copy->record));
  if (!shown) return Reason::kStale;
  ETCFS_TRY(const ViewRef view, d_.views.open(Family{shown->id.v - shown->record.families}));
  const Result<Ino> next = view->shown(origin->stored);
  if (!next || *next == stale) return Reason::kStale;
  const Result<Origin> now = describe(*view, *next);
  ETCFS_CHECK(d_.views.confirm(*view));
  if (!now) return now.failure();
  if (now->btime != origin->btime || now->version != origin->version) return Reason::kStale;
  if (const auto found = origins_.find(ino); found != origins_.end()) found->second.current = *next;
  return next;
}

// An unchanged directory has the same entries in the same order, at another place of the manifest.
Result<Successors::Listing> Successors::listing(Ino ino, SnapshotView& view, Ino current) const {
  Listing listing;
  if (current == ino) return listing;
  const std::optional<Origin> origin = origin_of(ino);
  if (!origin) return Reason::kStale;
  ETCFS_TRY(const Origin now, describe(view, current));
  listing.shift_ = origin->first_position - now.first_position;
  if (now.ctime != origin->ctime) {
    const std::uint64_t time = static_cast<std::uint64_t>(now.ctime.sec) * 1'000'000'000 +
                               static_cast<std::uint64_t>(now.ctime.nsec);
    listing.tag_ = (1 + time % kTags) << kTagShift;
  }
  return listing;
}

Result<std::uint64_t> Successors::Listing::position_of(std::uint64_t offset) const {
  if (offset >> kTagShift != tag_ >> kTagShift) return Reason::kStale;
  return offset - tag_ - shift_;
}

}  // namespace etcfs::fs
