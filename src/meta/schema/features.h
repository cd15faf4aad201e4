// The bits of Super::incompatible_features. A node refuses a filesystem that has a bit which the
// node does not support (docs/format/README.md).
#pragma once

#include <cstdint>
#include <string_view>
#include <vector>

namespace etcfs::meta {

inline constexpr std::uint64_t kFeatureAcl = 1;
inline constexpr std::uint64_t kFeatureInodeFlags = 2;
inline constexpr std::uint64_t kFeatureStamps = 4;
inline constexpr std::uint64_t kFeatureVolumes = 8;
inline constexpr std::uint64_t kFeatureExtentRanges = 16;
inline constexpr std::uint64_t kFeatureFullChunks = 32;
inline constexpr std::uint64_t kFeatureMetadataQuota = 64;
inline constexpr std::uint64_t kFeaturePeerChannel = 128;
inline constexpr std::uint64_t kFeatureVolumeOverwrite = 256;
inline constexpr std::uint64_t kFeatureVolumeChanges = 512;
inline constexpr std::uint64_t kFeatureRetention = 1024;
inline constexpr std::uint64_t kFeatureOwnerQuota = 4096;
inline constexpr std::uint64_t kFeatureReplication = 2048;
inline constexpr std::uint64_t kFeatureChecksums = 8192;
inline constexpr std::uint64_t kFeatureClusters = 16384;
inline constexpr std::uint64_t kFeatureMapRuns = 32768;
inline constexpr std::uint64_t kFeatureAdoption = 65536;
inline constexpr std::uint64_t kFeatureXxh3 = 131072;
inline constexpr std::uint64_t kFeatureCopySettings = 262144;
inline constexpr std::uint64_t kFeatureOwnerMetadata = 524288;
inline constexpr std::uint64_t kFeatureOpenGuard = 1048576;
inline constexpr std::uint64_t kFeatureSnapshotGroups = 2097152;
inline constexpr std::uint64_t kKnownFeatures =
    kFeatureAcl | kFeatureInodeFlags | kFeatureStamps | kFeatureVolumes | kFeatureExtentRanges |
    kFeatureFullChunks | kFeatureMetadataQuota | kFeaturePeerChannel | kFeatureVolumeOverwrite |
    kFeatureReplication | kFeatureVolumeChanges | kFeatureRetention | kFeatureOwnerQuota |
    kFeatureChecksums | kFeatureClusters | kFeatureMapRuns | kFeatureAdoption | kFeatureXxh3 |
    kFeatureCopySettings | kFeatureOwnerMetadata | kFeatureOpenGuard | kFeatureSnapshotGroups;

// Any of these keeps nodes of release 0.3 out.
inline constexpr std::uint64_t kFeaturesAfter03 =
    kFeatureClusters | kFeatureMapRuns | kFeatureAdoption | kFeatureXxh3 | kFeatureCopySettings |
    kFeatureOwnerMetadata | kFeatureOpenGuard | kFeatureSnapshotGroups;

inline std::vector<std::string_view> feature_names(std::uint64_t bits) {
  std::vector<std::string_view> names;
  if (bits & kFeatureAcl) names.emplace_back("acl");
  if (bits & kFeatureInodeFlags) names.emplace_back("inode-flags");
  if (bits & kFeatureStamps) names.emplace_back("stamps");
  if (bits & kFeatureVolumes) names.emplace_back("volumes");
  if (bits & kFeatureExtentRanges) names.emplace_back("extent-ranges");
  if (bits & kFeatureFullChunks) names.emplace_back("full-chunks");
  if (bits & kFeatureMetadataQuota) names.emplace_back("metadata-quota");
  if (bits & kFeaturePeerChannel) names.emplace_back("peer-channel");
  if (bits & kFeatureVolumeOverwrite) names.emplace_back("volume-overwrite");
  if (bits & kFeatureVolumeChanges) names.emplace_back("volume-changes");
  if (bits & kFeatureRetention) names.emplace_back("retention");
  if (bits & kFeatureReplication) names.emplace_back("replication");
  if (bits & kFeatureOwnerQuota) names.emplace_back("owner-quota");
  if (bits & kFeatureChecksums) names.emplace_back("checksums");
  if (bits & kFeatureClusters) names.emplace_back("clusters");
  if (bits & kFeatureMapRuns) names.emplace_back("map-runs");
  if (bits & kFeatureAdoption) names.emplace_back("adoption");
  if (bits & kFeatureXxh3) names.emplace_back("xxh3");
  if (bits & kFeatureCopySettings) names.emplace_back("copy-settings");
  if (bits & kFeatureOwnerMetadata) names.emplace_back("owner-metadata");
  if (bits & kFeatureOpenGuard) names.emplace_back("open-guard");
  if (bits & kFeatureSnapshotGroups) names.emplace_back("snapshot-groups");
  if (bits & ~kKnownFeatures) names.emplace_back("unknown");
  return names;
}

}  // namespace etcfs::meta
