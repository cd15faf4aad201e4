#include "ctl/volumes/inventory.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <filesystem>
#include <utility>

#include "base/node_handle.h"
#include "ctl/session.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;

constexpr Nanos kFirstPollPause = 20ms, kLastPollPause = 500ms;

Nanos longer(Nanos pause) { return std::min(kLastPollPause, pause + pause / 8); }

// For a daemon of release 0.2, which sends no paths. The kernel knows one for any directory that it
// has opened by its file handle, but may have missed a rename on another node.
std::string directory_path(const std::string& mountpoint, Ino directory) {
  if (directory == kRootIno) return mountpoint;
  const block::Fd root(::open(mountpoint.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  const block::Fd opened(
      ::open_by_handle_at(root.get(), NodeHandle(directory.v).get(), O_PATH | O_CLOEXEC));
  if (opened.get() < 0) return {};
  std::error_code ignored;
  return std::filesystem::read_symlink("/proc/self/fd/" + std::to_string(opened.get()), ignored);
}

// A listing changes nothing, so it is sent again if the daemon has restarted.
std::optional<meta::ControlReply> query(volume::Client& client, std::ostream& err,
                                        const meta::ControlRequest& request) {
  const Waiting waiting(reply_from_mount(client.mountpoint()));
  meta::ControlReply reply = client.call(request);
  if (reply.error == ECONNRESET) reply = client.call(request);
  const bool filtered = request.volume.v != 0 || request.snapshot.v != 0;
  if (reply.error == 0 || (reply.error == ENOENT && filtered)) return reply;
  fail(err, error_text(request, reply));
  return std::nullopt;
}

}  // namespace

std::string path_of(const std::string& mountpoint, const meta::VolumeInfo& volume) {
  if (volume.removing) return {};
  std::filesystem::path parent;
  if (!volume.parent_path)
    parent = directory_path(mountpoint, volume.record.parent);
  else if (!volume.parent_path->empty())
    parent = std::filesystem::path(mountpoint) / volume.parent_path->substr(1);
  if (parent.empty()) return {};
  return parent / volume.record.name;
}

Json& describe(Json& json, const std::string& path, const meta::VolumeInfo& volume) {
  add_fields(json, volume);
  return path.empty() ? json.null_field("path") : json.field("path", path);
}

std::string name_from_clock() {
  std::string name = utc(rt::Runtime::current().wall_now());
  std::erase_if(name, [](char c) { return c == '-' || c == ':'; });
  return name;
}

std::string snapshot_path(const std::string& volume_path, const meta::SnapshotInfo& snapshot) {
  if (volume_path.empty() || snapshot.record.removed) return {};
  return fmt::format("{}/{}/{}", volume_path, meta::kSnapshotsName, snapshot.record.name);
}

std::optional<std::vector<meta::VolumeInfo>> list_volumes(volume::Client& client, std::ostream& err,
                                                          VolumeId volume, bool with_files) {
  auto reply =
      query(client, err,
            {.operation = Operation::kListVolumes, .volume = volume, .with_files = with_files});
  if (!reply) return std::nullopt;
  if (with_files && !reply->volumes.empty() && !reply->volumes[0].root) {
    fail(err, "the daemon is of an older release, and cannot list files; upgrade it");
    return std::nullopt;
  }
  std::ranges::sort(reply->volumes, {},
                    [](const auto& found) { return std::pair(found.record.created, found.id); });
  return std::move(reply->volumes);
}

std::optional<VolumesById> live_volumes(volume::Client& client, std::ostream& err,
                                        std::set<VolumeId> ids) {
  VolumesById found;
  ids.erase(VolumeId{});
  if (ids.empty()) return found;
  const auto volumes = list_volumes(client, err, ids.size() == 1 ? *ids.begin() : VolumeId{});
  if (!volumes) return std::nullopt;
  for (const meta::VolumeInfo& volume : *volumes) {
    const VolumeId lineage = volume.record.lineage_of(volume.id);
    if ((ids.contains(volume.id) || ids.contains(lineage)) && !volume.removing)
      found[volume.id] = found[lineage] = volume;
  }
  return found;
}

std::optional<std::vector<meta::VolumeInfo>> find_volume(volume::Client& client, std::ostream& err,
                                                         Ino parent, const std::string& name) {
  auto reply =
      query(client, err, {.operation = Operation::kListVolumes, .parent = parent, .name = name});
  if (!reply) return std::nullopt;
  std::erase_if(reply->volumes, [&](const meta::VolumeInfo& volume) {
    return volume.record.parent != parent || volume.record.name != name || volume.removing;
  });
  return std::move(reply->volumes);
}

std::optional<std::vector<meta::SnapshotInfo>> list_snapshots(volume::Client& client,
                                                              std::ostream& err,
                                                              const SnapshotFilter& filter) {
  auto reply = query(client, err,
                     {.operation = Operation::kListSnapshots,
                      .name = filter.name,
                      .volume = filter.volume,
                      .snapshot = filter.snapshot,
                      .live_only = filter.live_only,
                      .with_space = filter.with_space});
  if (!reply) return std::nullopt;
  std::erase_if(reply->snapshots, [&filter](const meta::SnapshotInfo& snapshot) {
    return (filter.live_only && snapshot.record.removed) ||
           (!filter.name.empty() && snapshot.record.name != filter.name);
  });
  std::ranges::sort(reply->snapshots, std::greater(), &meta::SnapshotInfo::id);
  return std::move(reply->snapshots);
}

int await_reclaimed(volume::Client& client, std::ostream& err, VolumeId volume) {
  Progress progress(err);
  Waiting waiting;
  std::int64_t total = 0;
  meta::Amount left;
  for (Nanos pause = kFirstPollPause;; rt::sleep_for(pause = longer(pause))) {
    auto found = list_volumes(client, err, volume);
    // After its first rollback, a volume's old number also stands for its successor.
    if (found && !found->empty() && found->front().id != volume) found = list_volumes(client, err);
    if (!found) return kFailed;
    std::erase_if(*found, [volume](const meta::VolumeInfo& other) { return other.id != volume; });
    if (found->empty()) return 0;
    const meta::VolumeInfo& info = found->front();
    if (std::exchange(left, info.usage) != info.usage) waiting.note_progress();
    waiting.describe(info.waiting_for.empty() ? "the deletion of the volume's files"
                                              : info.waiting_for);
    const std::int64_t inodes = std::max<std::int64_t>(left.inodes, 0);
    total = std::max(total, inodes);
    progress.show("deleting inodes", static_cast<std::uint64_t>(total - inodes),
                  static_cast<std::uint64_t>(total));
  }
}

int await_released(volume::Client& client, std::ostream& err, SnapshotId snapshot) {
  Progress progress(err);
  Waiting waiting;
  for (Nanos pause = kFirstPollPause;; rt::sleep_for(pause = longer(pause))) {
    const auto found = list_snapshots(client, err, {.snapshot = snapshot});
    if (!found) return kFailed;
    if (found->empty() || !found->front().record.removed) return 0;
    const std::string& cause = found->front().waiting_for;
    if (cause.empty() && found->front().clones > 0) return 0;  // they use the rest
    waiting.describe(cause.empty() ? "the release of the snapshot's blocks" : cause);
    progress.show("freeing blocks", 0, 0);
  }
}

void forget_path(const std::string& path) {
  struct stat ignored {};
  (void)::lstat(path.c_str(), &ignored);
}

}  // namespace etcfs::ctl
