// The bits of Super::compatible_features. Every release keeps them, and none must know them.
#pragma once

#include <cstdint>

namespace etcfs::meta {

// The nodes are meant to mount with the fence agent `pr`. Only reports and the Helm chart read it.
inline constexpr std::uint64_t kPrefersReservations = 1;

}  // namespace etcfs::meta
