// The bits of Super::incompatible_features. A node refuses a filesystem that has a bit which the
// node does not support (docs/format/README.md).
#pragma once

#include <array>
#include <cstdint>
#include <string_view>

namespace etcfs::meta {

inline constexpr std::uint64_t kFeatureAcl = 1;
inline constexpr std::uint64_t kFeatureInodeFlags = 2;
inline constexpr std::uint64_t kKnownFeatures = kFeatureAcl | kFeatureInodeFlags;

struct FeatureName {
  std::uint64_t bit;
  std::string_view name;
};
inline constexpr std::array kFeatureNames{FeatureName{kFeatureAcl, "acl"},
                                          FeatureName{kFeatureInodeFlags, "inode-flags"}};

}  // namespace etcfs::meta
