#include "ctl/volumes/snapshot_place.h"

#include <fmt/format.h>

#include <filesystem>

#include "base/text.h"

namespace etcfs::ctl {

Result<SnapshotPlace> resolve_place(const std::string& path) {
  const Result<MountedSnapshot> direct = resolve_snapshot(path);
  if (direct) return SnapshotPlace{*direct};
  std::error_code error;
  const std::filesystem::path full = std::filesystem::canonical(path, error);
  std::filesystem::path top = full;
  while (top.has_relative_path() && top.parent_path().filename() != meta::kBackupsName)
    top = top.parent_path();
  if (!top.has_relative_path()) return direct.failure();
  const Result<MountedSnapshot> backup = resolve_snapshot(top);
  if (!backup || backup->snapshot.record.volume != VolumeId{}) return direct.failure();
  return SnapshotPlace{*backup, full.lexically_relative(top)};
}

Result<SnapshotPlace> resolve_related(const std::string& path, const std::string& other) {
  if (other.find('/') != std::string::npos) return resolve_place(other);
  const Result<SnapshotPlace> place = resolve_place(path);
  const bool is_backup = place && place->snapshot.record.volume == VolumeId{};
  const std::string index = is_backup ? fmt::format("{}/{}", place->mountpoint, meta::kBackupsName)
                            : place   ? path + "/.."
                                      : fmt::format("{}/{}", path, meta::kSnapshotsName);
  const Result<MountedSnapshot> found = resolve_snapshot(index + '/' + other);
  if (found) return SnapshotPlace{*found, place ? place->volume_path : ""};
  return invalid((is_backup ? "there is no backup " : "the volume has no snapshot ") +
                 in_quotes(other));
}

}  // namespace etcfs::ctl
