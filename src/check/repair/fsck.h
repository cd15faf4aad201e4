// Checks or repairs a filesystem, or undoes a repair (docs/architecture/fsck.md). The process may
// be killed at any point; the same call then finishes the work.
#pragma once

#include <functional>

#include "block/device.h"
#include "check/paths.h"
#include "check/repair/superblock.h"

namespace etcfs::repair {

enum class Mode { kCheck, kDryRun, kRepair, kUndo };

struct Report {
  Revision revision;
  std::uint64_t keys = 0, inodes = 0, entries = 0;
  std::vector<check::Problem> found, remaining;
  std::vector<Action> actions;
  bool modified = false;
};

struct Options {
  Mode mode = Mode::kCheck;
  std::string undo_path;                // written by kRepair, read by kUndo
  std::optional<VolumeId> only_volume;  // only with kCheck
  Consent consent;
  std::set<NodeName> fenced;  // dead nodes that the operator has cut off from the device
  // This host and its path to the device. The caller ensures that no other process with the same
  // owner has device writes in flight.
  std::string owner;
  bool take_over = false;  // the repair of another owner has ended
  Nanos timeout = 10s;     // for one request to etcd
  std::size_t changes_per_txn = 60;
  std::string suggested_options = "--device DEVICE";  // for the commands that findings suggest
  // `total` is 0 if it is unknown.
  std::function<void(std::string_view phase, std::uint64_t done, std::uint64_t total)> on_progress;
  std::function<void()> on_plan;  // the report has new actions, which are carried out next
};

// `device` may be null. kNotFound: there is no such filesystem or volume. A failure without a
// message is etcd's. Blocks.
Result<void> fsck(meta::Kv& kv, const meta::Keys& keys, block::Device* device,
                  const Options& options, Report& report);

}  // namespace etcfs::repair
