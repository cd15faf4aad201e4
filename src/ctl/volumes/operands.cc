#include "ctl/volumes/operands.h"

#include <fmt/format.h>

#include "base/text.h"
#include "ctl/volumes/inventory.h"

namespace etcfs::ctl {

decltype(Verb::normalize) join_snapshot_operands(std::size_t expected) {
  return [expected](std::vector<std::string>& operands) -> Result<void> {
    if (operands.size() <= expected) return {};
    const std::string& name = operands[1];
    if (name == "." || name == ".." || name.find('/') != name.npos)
      return invalid(in_quotes(name) + " is not the name of a snapshot");
    operands[0] +=
        fmt::format("{}{}/{}", operands[0].ends_with('/') ? "" : "/", meta::kSnapshotsName, name);
    operands.erase(operands.begin() + 1);
    return {};
  };
}

bool split_snapshot_path(std::vector<std::string>& operands) {
  if (operands.size() != 1) return false;
  const auto [directory, name] = split_name(operands[0]);
  const auto [volume, snapshots] = split_name(directory);
  if (snapshots != meta::kSnapshotsName) return false;
  operands = {volume, name};
  return true;
}

std::vector<Positional> existing_volume_operands() {
  return {{"PATH", "The volume; or, with NAME, the directory that contains it"},
          {"NAME", "Name of the volume", /*optional=*/true}};
}

std::optional<MountedVolume> find_volume_operand(std::vector<std::string>& operands,
                                                 std::ostream& err) {
  if (operands.size() == 1) {
    if (const auto volume = resolve_volume(operands[0]); !volume) {
      fail(err, volume.message());
      return std::nullopt;
    }
    const auto [directory, last] = split_name(operands[0]);
    operands = {directory, last};
  }
  const auto parent = resolve_directory(operands[0]);
  if (!parent) {
    fail(err, parent.message());
    return std::nullopt;
  }
  volume::Client client(parent->mountpoint);
  const auto volumes = find_volume(client, err, parent->ino, operands[1]);
  if (!volumes) return std::nullopt;
  if (!volumes->empty()) return MountedVolume{parent->mountpoint, volumes->front()};
  fail(err, fmt::format("{} has no volume {}", operands[0], in_quotes(operands[1])));
  return std::nullopt;
}

}  // namespace etcfs::ctl
