#include "block/stamps/device_check.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <ctime>

#include "block/little_endian.h"
#include "meta/schema/features.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {

constexpr std::size_t kFieldBytes = 24;
constexpr Nanos kRereadDelay = 20ms;

std::string stamp_sector(const meta::Stamp& stamp) {
  std::string sector(kFieldBytes, '\0');
  store_le(sector, 0, stamp.generation);
  store_le(sector, 8, stamp.nonce);
  store_le(sector, 16, static_cast<std::uint64_t>(stamp.time));
  if (stamp != meta::Stamp{}) sector += sha256(sector);
  sector.resize(kStampBytes);
  return sector;
}

std::string stamp_text(const meta::Stamp& stamp) {
  const std::time_t seconds = stamp.time;
  std::tm fields{};
  std::array<char, 64> date{};
  if (stamp.generation == 0 || ::gmtime_r(&seconds, &fields) == nullptr ||
      std::strftime(date.data(), date.size(), "%F %T UTC", &fields) == 0)
    return fmt::format("generation {}", stamp.generation);
  return fmt::format("generation {} of {}", stamp.generation, date.data());
}

// One range covers both keys, so they are of one revision. etcd is read before the device.
Result<DeviceState> read_once(meta::Kv& kv, const meta::Keys& keys, Device& device, Time deadline) {
  const std::string key = meta::stamp_key(keys);
  ETCFS_TRY(const auto reply, kv.range({.key = key, .end = keys.super() + '\0'}, {}, deadline));
  if (reply.kvs.empty() || reply.kvs.back().key != keys.super()) return Reason::kNotFound;
  DeviceState state;
  ETCFS_TRY(state.super, meta::decode_super(reply.kvs.back().value));
  if (const meta::KeyValue& stored = reply.kvs.front(); stored.key == key) {
    state.record_revision = stored.mod_revision;
    if (auto record = meta::decode_stamps(stored.value)) state.record = std::move(*record);
  }
  ETCFS_TRY(state.block, read_first_block(device));
  return state;
}

}  // namespace

std::optional<meta::Stamp> stamp_in(std::string_view block) {
  const std::string_view sector = block.substr(kStampOffset, kStampBytes);
  const meta::Stamp stamp{load_le(sector, 0), load_le(sector, 8),
                          static_cast<std::int64_t>(load_le(sector, 16))};
  if (sector != stamp_sector(stamp)) return std::nullopt;
  return stamp;
}

void set_stamp(std::string& block, const meta::Stamp& stamp) {
  block.replace(kStampOffset, kStampBytes, stamp_sector(stamp));
}

meta::Stamp stamp_after(std::uint64_t generation) {
  rt::Runtime& runtime = rt::Runtime::current();
  return {generation + 1, runtime.random(), runtime.wall_now().sec};
}

bool DeviceState::stamps_enabled() const {
  return (super.incompatible_features & meta::kFeatureStamps) != 0;
}

DeviceVerdict DeviceState::verdict() const {
  switch (classify_identity(block, super)) {
    case Identity::kDamaged:
      return DeviceVerdict::kIdentityDamaged;
    case Identity::kSuperDiffers:
      return DeviceVerdict::kSuperDiffers;
    case Identity::kForeign:
      return DeviceVerdict::kForeign;
    case Identity::kMissing:
      return DeviceVerdict::kIdentityMissing;
    case Identity::kMatches:
      break;
  }
  const std::optional<meta::Stamp> stamp = stamp_in(block);
  if (!stamp) return DeviceVerdict::kStampDamaged;
  if (!stamps_enabled())  // a stamp then means that etcd is from before the upgrade
    return stamp->generation == 0 ? DeviceVerdict::kMatches : DeviceVerdict::kEtcdOlder;
  if (!record) return DeviceVerdict::kMatches;
  for (const meta::AnnouncedStamp& valid : record->valid)
    if (valid.stamp == *stamp) return DeviceVerdict::kMatches;
  return stamp->generation < record->newest().generation ? DeviceVerdict::kDeviceOlder
                                                         : DeviceVerdict::kEtcdOlder;
}

std::string DeviceState::explain(std::string_view fs_name, std::string_view fsck_options) const {
  const std::string fsck = fmt::format("etcfsctl fsck --repair {}", fsck_options);
  const std::string stamps =
      fmt::format("the device has {}, etcd {}", stamp_text(stamp_in(block).value_or(meta::Stamp{})),
                  stamp_text(record ? record->newest() : meta::Stamp{}));
  switch (verdict()) {
    case DeviceVerdict::kMatches:
      break;
    case DeviceVerdict::kIdentityDamaged:
    case DeviceVerdict::kStampDamaged:
      return fmt::format("belongs to filesystem '{}', but its identity block is damaged; run {}",
                         fs_name, fsck);
    case DeviceVerdict::kSuperDiffers:
      return fmt::format("contradicts the key {}, which is damaged; run {}",
                         meta::Keys(fs_name).super(), fsck);
    case DeviceVerdict::kForeign:
      return fmt::format(
          "is not the one of filesystem '{}': it is another device, with another EtcFS filesystem; "
          "check the device path and --fs",
          fs_name);
    case DeviceVerdict::kIdentityMissing:
      return fmt::format(
          "is not the one of filesystem '{}': it has no EtcFS identity, so it is another device or "
          "was overwritten; check the device path. If it is right, restore a backup or run {} "
          "--adopt-device",
          fs_name, fsck);
    case DeviceVerdict::kDeviceOlder:
      return fmt::format(
          "is a stale copy of the device of filesystem '{}' ({}). Use the current device, or "
          "restore "
          "etcd from the same backup. To accept wrong bytes in the files written since, run {} "
          "--accept-restored",
          fs_name, stamps, fsck);
    case DeviceVerdict::kEtcdOlder:
      return fmt::format(
          "is newer than the metadata of filesystem '{}' ({}): etcd was restored from an older "
          "snapshot. Use the current etcd, or restore the device from the same backup. To accept "
          "that files may show other files' bytes, run {} --accept-restored",
          fs_name, stamps, fsck);
  }
  return {};
}

Result<DeviceState> read_device_state(meta::Kv& kv, const meta::Keys& keys, Device& device,
                                      Time deadline) {
  for (DeviceState previous;; rt::sleep_for(kRereadDelay)) {
    ETCFS_TRY(DeviceState state, read_once(kv, keys, device, deadline));
    if (state.block == previous.block && state.record_revision == previous.record_revision)
      return state;
    if (state.verdict() == DeviceVerdict::kMatches) return state;
    if (rt::now() >= deadline) return Reason::kTimeout;
    previous = std::move(state);
  }
}

constexpr unsigned kEraShift = 32;  // 136 years of stamps

std::uint64_t era_of(std::string_view block) {
  return stamp_in(block).value_or(meta::Stamp{}).generation >> kEraShift;
}

Restamp restamp(const DeviceState& state, bool new_era) {
  Restamp result{state.block};
  meta::Stamp stamp;
  if (state.stamps_enabled()) {
    stamp = stamp_after(std::max(stamp_in(state.block).value_or(stamp).generation,
                                 state.record ? state.record->newest().generation : 0));
    if (new_era) stamp.generation = ((stamp.generation >> kEraShift) + 1) << kEraShift;
    result.record = meta::encode(meta::StampRecord::of(stamp));
  }
  set_stamp(result.block, stamp);
  return result;
}

}  // namespace etcfs::block
