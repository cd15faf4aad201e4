#include "ctl/replication/block_repair.h"

#include <algorithm>

#include "base/text.h"
#include "block/extent_reader.h"
#include "ctl/volumes/inventory.h"
#include "meta/schema/replication.h"
#include "meta/schema/scrub.h"
#include "volume/extent_cursor.h"

namespace etcfs::ctl::replication {
namespace {

constexpr std::uint64_t kRepairReadBlocks = 256;
constexpr std::size_t kBlockPartBytes = kBlockBytes / 2;
constexpr int kArenaAttempts = 5;

Result<std::optional<Ino>> find_in(volume::Manifest& manifest, std::string_view path) {
  Ino ino = manifest.root();
  while (!path.empty()) {
    ETCFS_TRY(const auto entry, manifest.entry(ino, take_until(path, '/')));
    if (!entry) return std::optional<Ino>();
    ino = entry->ino;
  }
  return std::optional(ino);
}

}  // namespace

Result<RepairReport> BlockRepair::run(const std::string& other_path) {
  ETCFS_TRY(const std::string_view peer,
            channel_.open(replica::FrameKind::kOpenForRepair, other_path, "volume repair"));
  const auto common = std::ranges::find_if(site_.snapshots(), [&peer](const auto& snapshot) {
    return snapshot.record.replica->peer == peer &&
           snapshot.record.replica->state != meta::ReplicaState::kSending;
  });
  if (common == site_.snapshots().end())
    return invalid("the volume has completed no transfer with " + other_path +
                   "; see etcfsctl volume replicas");
  report_.snapshot = common->record.name;
  ETCFS_TRY(snapshot_, reader_.open(*common));
  volume::Manifest& manifest = *snapshot_->manifest;
  ETCFS_TRY(const auto listed, listed_files());
  ETCFS_CHECK(manifest.for_each_stored_inode([&](Ino ino, const meta::Inode& inode) {
    return listed && !listed->contains(ino) ? Result<void>() : find_damage(ino, inode);
  }));
  ETCFS_CHECK(reader_.check_not_removed());

  std::set<Ino> inodes;
  for (const auto& [ino, blocks] : damaged_) inodes.insert(ino);
  for (const auto& [ino, path] : manifest.paths_of(inodes)) {
    RepairedFile& file = report_.files.emplace_back(
        RepairedFile{path.substr(1), damaged_.at(ino).count(block::BlockSet::kAll)});
    for (const meta::DeviceRange run : damaged_.at(ino).inside(block::BlockSet::kAll))
      for (std::uint64_t block = run.block; block < run.end(); ++block) {
        progress_.show("repairing files", report_.files.size() - 1, inodes.size());
        ETCFS_TRY(const std::string problem, repair(ino, file.path, block));
        if (problem.empty()) ++file.repaired_blocks;
        if (file.problem.empty()) file.problem = problem;
      }
  }
  return std::move(report_);
}

// A finding may be of the live file or of any snapshot. A renamed live file still has its number.
Result<std::optional<std::set<Ino>>> BlockRepair::listed_files() {
  const volume::Catalog catalog = reader_.catalog();
  ETCFS_TRY(const meta::RangeReply reply, catalog.read({meta::scrub_key(catalog.tree_keys())}));
  const meta::ScrubState scrub = meta::scrub_state_of(reply);
  const std::string root = path_of("/", site_.volume()) + '/';
  const std::string snapshots = std::string(meta::kSnapshotsName) + '/';
  std::optional<std::set<Ino>> listed;
  if (options_.all || !scrub.last_data) return listed;
  listed.emplace();
  for (const auto& pass : {scrub.current, scrub.last_data}) {
    if (!pass) continue;
    if (std::cmp_less(std::ranges::count_if(pass->findings, &meta::ScrubFinding::is_about_data),
                      pass->damaged_files))
      return std::optional<std::set<Ino>>();
    for (const meta::ScrubFinding& found : pass->findings) {
      if (!found.is_about_data() || !found.path.starts_with(root)) continue;
      std::string_view path = std::string_view(found.path).substr(root.size());
      if (path.starts_with(snapshots)) {
        path.remove_prefix(snapshots.size());
        take_until(path, '/');
      }
      ETCFS_TRY(const std::optional<Ino> named, find_in(*snapshot_->manifest, path));
      ETCFS_TRY(const auto numbered, snapshot_->manifest->stored_inode(found.ino));
      if (!named && !numbered) report_.not_covered.insert(found.path.substr(root.size()));
      listed->insert({found.ino, named.value_or(found.ino)});
    }
  }
  return listed;
}

Result<void> BlockRepair::find_damage(Ino ino, const meta::Inode& inode) {
  if (inode.extents.empty() && !inode.external_extents) return {};
  ++report_.read_files;
  const block::ExtentReader reader(reader_.device());
  block::Buffer buffer = block::Buffer::scratch(kRepairReadBlocks << kBlockShift);
  return volume::ExtentCursor(*snapshot_->manifest, ino, inode)
      .for_each([&](const meta::Extent& extent) -> Result<void> {
        for (std::uint64_t at = extent.file_block; at < extent.file_end();
             at += kRepairReadBlocks) {
          progress_.show("reading files", report_.read_files, 0);
          const meta::Extent part =
              extent.slice(at, std::min(kRepairReadBlocks, extent.file_end() - at));
          if (reader.read(part, buffer.span())) continue;
          for (std::uint64_t block = at; block < part.file_end(); ++block)
            if (!reader.read(part.slice(block, 1), buffer.span())) damaged_[ino].add({block, 1});
          // A device that has failed as a whole is no damage.
          ETCFS_CHECK(reader.read_raw({0, 1}, buffer.span()));
        }
        return {};
      });
}

Result<std::string> BlockRepair::repair(Ino ino, const std::string& path, std::uint64_t block) {
  const meta::replication::Fetch fetch{snapshot_->record.replica->id, path, block};
  ETCFS_CHECK(channel_.write(replica::FrameKind::kFetch, meta::replication::encode(fetch)));
  ETCFS_TRY(const replica::Frame frame, channel_.read());
  if (frame.kind == replica::FrameKind::kUnreadable)
    return "the other side: " + std::string(frame.payload);
  if (frame.kind != replica::FrameKind::kData || frame.payload.size() != kBlockBytes)
    return channel_.unexpected(frame.kind);
  if (options_.dry_run) return std::string();
  const auto send_parts = [&]() -> Result<void> {
    for (std::size_t at = 0; at < kBlockBytes; at += kBlockPartBytes)
      ETCFS_CHECK(site_.call(
          {.operation = meta::ControlOperation::kRepairBlock,
           .snapshot = snapshot_->id,
           .part = {ino, block, at, std::string(frame.payload.substr(at, kBlockPartBytes))}}));
    return {};
  };
  Result<void> done = send_parts();
  for (int attempt = 1; !done && done.error() == Reason::kBusy; ++attempt) {
    ETCFS_CHECK(reader_.check_not_removed());
    if (attempt == kArenaAttempts) break;
    rt::sleep_for(attempt * 100ms);
    done = send_parts();
  }
  return done ? std::string() : done.message();
}

}  // namespace etcfs::ctl::replication
