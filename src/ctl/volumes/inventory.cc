#include "ctl/volumes/inventory.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <filesystem>
#include <utility>

#include "ctl/session.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;

constexpr Nanos kPollInterval = 50ms;
constexpr Nanos kHintAfter = 5s;

// The kernel knows the path of any directory that it has opened by its file handle.
std::string directory_path(const std::string& mountpoint, Ino directory) {
  if (directory == kRootIno) return mountpoint;
  constexpr int kIno64Generation = 0x81;  // FUSE's handle: two halves of the inode number, and 0
  struct Handle {
    unsigned bytes;
    int type;
    std::array<std::uint32_t, 3> words;
  } handle{
      sizeof handle.words,
      kIno64Generation,
      {static_cast<std::uint32_t>(directory.v >> 32), static_cast<std::uint32_t>(directory.v)}};
  const block::Fd root(::open(mountpoint.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  const block::Fd opened(
      ::open_by_handle_at(root.get(), reinterpret_cast<file_handle*>(&handle), O_PATH | O_CLOEXEC));
  if (opened.get() < 0) return {};
  std::error_code ignored;
  return std::filesystem::read_symlink("/proc/self/fd/" + std::to_string(opened.get()), ignored);
}

// A listing changes nothing, so it is sent again if the daemon has restarted.
std::optional<meta::ControlReply> query(volume::Client& client, std::ostream& err,
                                        const meta::ControlRequest& request) {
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
  const std::string parent = directory_path(mountpoint, volume.record.parent);
  if (parent.empty()) return {};
  return std::filesystem::path(parent) / volume.record.name;
}

std::optional<std::vector<meta::VolumeInfo>> list_volumes(volume::Client& client, std::ostream& err,
                                                          VolumeId volume) {
  auto reply = query(client, err, {.operation = Operation::kListVolumes, .volume = volume});
  if (!reply) return std::nullopt;
  std::ranges::sort(reply->volumes, {},
                    [](const auto& found) { return std::pair(found.record.created, found.id); });
  return std::move(reply->volumes);
}

std::optional<std::vector<meta::SnapshotInfo>> list_snapshots(volume::Client& client,
                                                              std::ostream& err,
                                                              const SnapshotFilter& filter) {
  auto reply = query(client, err,
                     {.operation = Operation::kListSnapshots,
                      .volume = filter.volume,
                      .snapshot = filter.snapshot,
                      .with_space = filter.with_space});
  if (!reply) return std::nullopt;
  std::ranges::sort(reply->snapshots, std::greater(), &meta::SnapshotInfo::id);
  return std::move(reply->snapshots);
}

int await_reclaimed(volume::Client& client, std::ostream& err, VolumeId volume) {
  Progress progress(err);
  std::int64_t total = 0, left = 0;
  for (Time hint_at = Time::max();; rt::sleep_for(kPollInterval)) {
    const auto found = list_volumes(client, err, volume);
    if (!found) return kFailed;
    if (found->empty()) return 0;
    const std::int64_t inodes = std::max<std::int64_t>(found->front().usage.inodes, 0);
    if (std::exchange(left, inodes) != inodes) hint_at = rt::now() + kHintAfter;
    if (rt::now() >= hint_at) {
      progress.clear();
      err << "etcfsctl: inodes left: " << left << "; a file stays while any node has it open\n";
      hint_at = Time::max();
    }
    total = std::max(total, left);
    progress.show("deleting inodes", static_cast<std::uint64_t>(total - left),
                  static_cast<std::uint64_t>(total));
  }
}

int await_released(volume::Client& client, std::ostream& err, SnapshotId snapshot) {
  Progress progress(err);
  for (;; rt::sleep_for(kPollInterval)) {
    const auto found = list_snapshots(client, err, {.snapshot = snapshot});
    if (!found) return kFailed;
    if (found->empty() || !found->front().record.removed || found->front().clones > 0) return 0;
    progress.show("freeing blocks", 0, 0);
  }
}

void forget_path(const std::string& path) {
  struct stat ignored {};
  (void)::lstat(path.c_str(), &ignored);
}

}  // namespace etcfs::ctl
