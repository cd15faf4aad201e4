#include "check/repair/superblock.h"

#include <fmt/format.h>

#include <bit>

#include "check/repair/draft.h"
#include "meta/schema/features.h"
#include "meta/schema/overwrite.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::repair {
namespace {

using block::DeviceVerdict;
using meta::kArenaChunkBlocks;

BlockSet referenced_blocks(const check::Image& image) {
  BlockSet used;
  for (const auto& [ino, inode] : image.inodes)
    for (const meta::Extent& e : inode.extents)
      if (!e.borrowed()) used.add(blocks_in(e));
  for (const auto& [ino, chunks] : image.external)
    for (const auto& [chunk, extents] : chunks)
      for (const meta::Extent& e : extents)
        if (!e.borrowed()) used.add(blocks_in(e));
  return used;
}

// The arena size with which the free maps fit the extents best; in a tie, the default of mkfs.
std::uint64_t infer_arena_blocks(const check::Image& image, std::uint64_t device_blocks) {
  const BlockSet used = referenced_blocks(image);
  const auto misfit = [&](std::uint64_t size) {
    std::int64_t blocks = 0;
    for (const auto& [n, arena] : image.arenas) blocks += n.v * size >= device_blocks;
    for (const auto& [n, chunks] : image.maps)
      for (const auto& [chunk, bits] : chunks) {
        const std::uint64_t offset = chunk * kArenaChunkBlocks;
        auto difference = static_cast<std::int64_t>(
            offset < size ? used.count({n.v * size + offset, kArenaChunkBlocks}) : 0);
        for (const unsigned char byte : bits.bits()) difference -= std::popcount(byte);
        blocks += std::abs(difference);
      }
    return blocks;
  };
  std::uint64_t best =
      std::clamp(std::bit_floor(device_blocks / 1024), kArenaChunkBlocks, kGiB / kBlockBytes);
  std::int64_t least = misfit(best);
  for (auto size = kArenaChunkBlocks; size <= 64 * kGiB / kBlockBytes && least > 0; size *= 2)
    if (const std::int64_t blocks = misfit(size); blocks < least) {
      best = size;
      least = blocks;
    }
  return best;
}

class SuperPass {
 public:
  SuperPass(const check::Image& image, const Value& stamps, const std::optional<DeviceView>& device,
            const Consent& consent)
      : image_(image),
        device_(device),
        consent_(consent),
        rebuild_(!image.super || consent.rebuild_super) {
    if (device) state_.block = device->first_block;
    if (!stamps) return;
    if (const auto record = meta::decode_stamps(*stamps)) {
      state_.record = *record;
    } else {
      plan_.changes = {{meta::stamp_key(image.keys), std::nullopt}};
      report("remove the undecodable stamp record; the next mount writes a new one");
    }
  }

  Result<SuperPlan> run() {
    ETCFS_CHECK(rebuild_ ? rebuild_super() : keep_super());
    if (device_) {
      ETCFS_CHECK(fix_identity());
      ETCFS_CHECK(fix_stamp());
      ETCFS_CHECK(fix_size());
    }
    const std::uint64_t missing =
        image_.features_used & ~state_.super.incompatible_features &
        (meta::kFeatureVolumes | meta::kFeatureExtentRanges | meta::kFeatureFullChunks |
         meta::kFeatureMetadataQuota | meta::kFeatureRetention | meta::kFeatureReplication |
         meta::kFeatureVolumeOverwrite | meta::kFeatureVolumeChanges | meta::kFeatureOwnerQuota |
         meta::kFeatureChecksums | meta::kFeatureClusters | meta::kFeatureMapRuns |
         meta::kFeatureAdoption | meta::kFeatureXxh3);
    state_.super.incompatible_features |= missing;
    for (const std::string_view name : meta::feature_names(missing))
      report(fmt::format("enable the feature '{}', which the records need", name));
    plan_.super = state_.super;
    if (device_ && state_.block != device_->first_block) plan_.first_block = state_.block;
    return std::move(plan_);
  }

 private:
  void report(std::string message) { plan_.actions.push_back({"rebuilt", {}, std::move(message)}); }

  Result<void> keep_super() {
    meta::Super& super = state_.super = *image_.super;
    super.incompatible_features &= ~meta::kRepairInProgress;
    if (super.format_version == 1 && (super.incompatible_features & ~meta::kKnownFeatures) == 0)
      return {};
    return invalid(
        "super has an unknown version or feature: use a newer etcfsctl; if no newer release has "
        "used this filesystem, add --rebuild-super");
  }

  Result<void> rebuild_super() {
    if (!device_) return invalid("super can be rebuilt only from the device: add --device");
    meta::Super& super = state_.super;
    if (const auto described = block::described_super(state_.block)) {
      super = *described;
    } else {
      super.identity_hash = block::identity_hash(state_.block);
      super.uuid = block::sha256(super.identity_hash).substr(0, 16);
      super.arena_blocks = infer_arena_blocks(image_, device_->blocks);
      if (const auto root = image_.inodes.find(kRootIno)) super.created = root->btime;
      meta::Super unknown = super;
      unknown.identity_hash = block::sha256({});
      if (block::classify_identity(state_.block, unknown) == block::Identity::kMissing)
        super = unknown;
    }
    super.device_blocks = device_->blocks;
    const bool stamped = block::stamp_in(state_.block).value_or(meta::Stamp{}).generation != 0;
    // mkfs and upgrade enable all features together.
    super.incompatible_features =
        stamped || state_.record ? meta::kKnownFeatures : image_.features_used;
    report(fmt::format("rebuild super: {} blocks, arenas of {} MiB, overwrite {}",
                       super.device_blocks, super.arena_blocks * kBlockBytes / kMiB,
                       overwrite_name(super.overwrite)));
    if (consent_.rebuild_super ||
        (stamped && state_.record && state_.verdict() == DeviceVerdict::kMatches))
      return {};
    return invalid(
        "super is lost, and no stamp proves that this is the filesystem's device; if it is, add "
        "--rebuild-super");
  }

  Result<void> fix_identity() {
    meta::Super& super = state_.super;
    const block::Identity identity = block::classify_identity(state_.block, super);
    if (identity == block::Identity::kMatches) return {};
    if (identity == block::Identity::kForeign)
      return invalid(
          "the device has the identity of another EtcFS filesystem; if it is certainly the "
          "right "
          "device, add --rebuild-super");
    if (identity == block::Identity::kMissing && !consent_.adopt_device)
      return invalid(
          "the device has no EtcFS identity; if it is certainly the right device, add "
          "--adopt-device");
    if (auto described = block::described_super(state_.block);
        described && identity == block::Identity::kSuperDiffers) {
      described->device_blocks = super.device_blocks;
      described->incompatible_features = super.incompatible_features;
      described->compatible_features = super.compatible_features;
      super = *described;
      report("correct super from the identity block");
      return {};
    }
    state_.block = block::repaired_identity(state_.block, super);
    super.identity_hash = block::identity_hash(state_.block);
    report("rewrite the identity block");
    if (identity == block::Identity::kMissing) restamp(/*new_era=*/true);
    return {};
  }

  Result<void> fix_stamp() {
    const DeviceVerdict verdict = state_.verdict();
    if (verdict == DeviceVerdict::kMatches) return {};
    if (verdict != DeviceVerdict::kStampDamaged) {
      if (!consent_.accept_restored)
        return invalid(
            fmt::format("{}; to use them together, add --accept-restored, which lists the files "
                        "that may hold other bytes",
                        verdict == DeviceVerdict::kEtcdOlder ? "etcd is older than the device"
                                                             : "the device is older than etcd"));
      plan_.accepted = verdict;
    }
    restamp(/*new_era=*/verdict != DeviceVerdict::kStampDamaged);
    return {};
  }

  void restamp(bool new_era) {
    const block::Restamp fresh = block::restamp(state_, new_era);
    state_.block = fresh.block;
    state_.record.reset();
    plan_.changes = {{meta::stamp_key(image_.keys), fresh.record}};
    report("write a new generation stamp");
    if (new_era && (state_.super.incompatible_features & meta::kFeatureVolumes) != 0)
      report("invalidate all earlier metadata backups; make a new one after the repair");
  }

  Result<void> fix_size() {
    meta::Super& super = state_.super;
    if (rebuild_ || super.device_blocks > device_->blocks) {
      BlockSet expected;  // a single wild extent says nothing about the size
      if (rebuild_) expected = mapped_blocks(image_, super.arena_blocks);
      expected.add({0, super.device_blocks});
      for (const auto& range : referenced_blocks(image_).inside({device_->blocks, kMaxFileBlocks}))
        if (expected.count(range) > 0)
          return invalid(
              "files have blocks beyond the end of the device: rescan or enlarge the device");
    }
    if (std::exchange(super.device_blocks, device_->blocks) != device_->blocks)
      report(fmt::format("set the size in super to the device's {} blocks", device_->blocks));
    return {};
  }

  const check::Image& image_;
  const std::optional<DeviceView>& device_;
  const Consent& consent_;
  const bool rebuild_;
  block::DeviceState state_;
  SuperPlan plan_;
};

}  // namespace

Result<SuperPlan> plan_super(const check::Image& image, const Value& stamps,
                             const std::optional<DeviceView>& device, const Consent& consent) {
  return SuperPass(image, stamps, device, consent).run();
}

}  // namespace etcfs::repair
