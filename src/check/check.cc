#include "check/check.h"

#include <spdlog/fmt/fmt.h>

#include "block/stamps/device_check.h"
#include "meta/schema/features.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::check {
namespace {

std::optional<Code> code_of(block::DeviceVerdict verdict) {
  switch (verdict) {
    case block::DeviceVerdict::kMatches:
      break;
    case block::DeviceVerdict::kIdentityDamaged:
    case block::DeviceVerdict::kStampDamaged:
      return Code::kIdentityDamaged;
    case block::DeviceVerdict::kSuperDiffers:
      return Code::kRecordCorrupt;
    case block::DeviceVerdict::kForeign:
      return Code::kDeviceForeign;
    case block::DeviceVerdict::kIdentityMissing:
      return Code::kIdentityMissing;
    case block::DeviceVerdict::kDeviceOlder:
      return Code::kDeviceStale;
    case block::DeviceVerdict::kEtcdOlder:
      return Code::kEtcdStale;
  }
  return std::nullopt;
}

}  // namespace

std::optional<Finding> device_finding(const meta::Keys& keys, const block::DeviceState& state,
                                      std::string_view fsck_options) {
  const std::optional<Code> code = code_of(state.verdict());
  if (!code) return std::nullopt;
  const bool stale = code == Code::kDeviceStale || code == Code::kEtcdStale;
  const std::string root = keys.prefix().substr(0, keys.prefix().size() - 1);  // "/etcfs/NAME"
  return Finding{*code, stale ? meta::stamp_key(keys) : keys.super(),
                 "the device " + state.explain(root.substr(root.rfind('/') + 1), fsck_options)};
}

void check_super(const Image& image, Findings& out) {
  const std::string key = image.keys.super();
  if (!image.super) {
    if (image.broken.contains(key)) return;  // has its finding already
    out.push_back(
        {Code::kSuperMissing, key, "no such key: not a filesystem, or its super was lost"});
    return;
  }
  const meta::Super& s = *image.super;
  if (s.format_version != 1)
    out.push_back(
        {Code::kSuperUnsupported, key, fmt::format("format version {}", s.format_version)});
  if ((s.incompatible_features & meta::kRepairInProgress) != 0)
    out.push_back(
        {Code::kRepairUnfinished, key, "no node can mount until the repair has finished"});
  if ((s.incompatible_features & ~(meta::kKnownFeatures | meta::kRepairInProgress)) != 0)
    out.push_back({Code::kSuperUnsupported, key,
                   fmt::format("incompatible features {:#x}", s.incompatible_features)});
  if (image.device_blocks && *image.device_blocks < s.device_blocks)
    out.push_back({Code::kDeviceTooSmall, key,
                   fmt::format("super says {} blocks, the device has {}", s.device_blocks,
                               *image.device_blocks)});
}

Findings check_all(const Image& image) {
  Findings out = image.findings;
  check_super(image, out);
  check_tree(image, out);
  check_files(image, out);
  check_space(image, out);
  check_holders(image, out);
  check_volumes(image, out);
  check_owners(image, out);
  check_snapshots(image, out);
  return out;
}

}  // namespace etcfs::check
