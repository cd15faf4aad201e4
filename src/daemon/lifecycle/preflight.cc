#include "daemon/lifecycle/preflight.h"

#include <fmt/ranges.h>

#include "base/log.h"
#include "block/stamps/device_check.h"
#include "fs/damage/vital_records.h"
#include "input/advice.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::daemon {

Result<meta::RangeReply> Preflight::read(const meta::RangeOp& op) const {
  return backend_.kv().range(op, Revision{}, rt::now() + config_.start_timeout);
}

std::string Preflight::fsck_options() const {
  return "--device " + input::shell_word(config_.device) + input::connection_options(config_);
}

Err Preflight::damaged_key(const std::string& key) const {
  return {
      Reason::kCorrupt,
      "the key " + key + " is missing or damaged; run etcfsctl fsck --repair " + fsck_options()};
}

Result<void> Preflight::check_vital_keys() const {
  const auto key = fs::find_damaged_vital_key([this](const meta::RangeOp& op) { return read(op); },
                                              meta::Keys(config_.fs_name), config_.node);
  if (!key && key.error() != Reason::kNotFound) return backend_.etcd_failure(key.error());
  if (key && !key->empty()) return damaged_key(*key);
  return {};
}

Err Preflight::unreadable_filesystem(Reason reason, bool mounted) const {
  if (reason == Reason::kCorrupt) return damaged_key(meta::Keys(config_.fs_name).super());
  if (reason == Reason::kIo || reason == Reason::kMedia)
    return {reason, "device " + config_.device + " cannot be read"};
  if (reason != Reason::kNotFound) return backend_.etcd_failure(reason);
  if (mounted) return {kMountIsLost, "the filesystem is not in etcd any more"};
  return {reason,
          fmt::format("etcd at {} has no filesystem '{}'; make it with etcfsctl mkfs if it is new. "
                      "If its etcd was lost, do not run mkfs: recover it with etcfsctl restore",
                      fmt::join(config_.endpoints, ","), config_.fs_name)};
}

Result<meta::Super> Preflight::check_filesystem(const std::string& mounted_uuid) const {
  const bool mounted = !mounted_uuid.empty();
  const auto state = block::read_device_state(backend_.kv(), meta::Keys(config_.fs_name),
                                              backend_.device(), rt::now() + config_.start_timeout);
  if (!state) return unreadable_filesystem(state.error(), mounted);
  const meta::Super& super = state->super;
  if ((super.incompatible_features & meta::kRepairInProgress) != 0)
    return invalid("filesystem '" + config_.fs_name +
                   "' is being repaired; if that was interrupted, run etcfsctl fsck --repair " +
                   fsck_options());
  if (mounted && super.uuid != mounted_uuid)
    return Err(kMountIsLost, "another filesystem has the name '" + config_.fs_name + "' now");
  if (!mounted && backend_.device().size_bytes() >> kBlockShift < super.device_blocks)
    return invalid("device " + config_.device + " is smaller than filesystem '" + config_.fs_name +
                   "': rescan the device if it has grown, or check the device path");
  const block::DeviceVerdict verdict = state->verdict();
  if (verdict == block::DeviceVerdict::kStampDamaged && mounted) return super;
  if (verdict != block::DeviceVerdict::kMatches)
    return invalid("device " + config_.device + " " +
                   state->explain(config_.fs_name, fsck_options()));
  if (!state->stamps_enabled())
    ETCFS_LOG_INFO(
        "run etcfsctl upgrade to enable the detection of a stale device or restored etcd");
  return super;
}

Result<void> Preflight::check_fence_agents() const {
  const meta::Keys keys(config_.fs_name);
  const auto reply = read({.key = keys.all("live"), .end = meta::prefix_end(keys.all("live"))});
  if (!reply) return backend_.etcd_failure(reply.error());
  for (const meta::KeyValue& found : reply->kvs) {
    const auto name = keys.parse_node("live", found.key);
    const auto live = meta::decode_live(found.value);
    if (!name || !live || *name == config_.node) continue;
    if (const auto fit = check_compatible_agents(backend_.fence().said, live->fence_agent); !fit)
      return Err(kMountIsLost, "node '" + *name + "' is mounted with --fence-agent " +
                                   (live->fence_agent.empty() ? "none" : live->fence_agent) + ": " +
                                   fit.message());
  }
  return {};
}

}  // namespace etcfs::daemon
