// The names of the overwrite modes, in options and reports, and the sizes of allocation clusters.
#pragma once

#include <bit>
#include <optional>
#include <string_view>

#include "meta/schema/records.h"

namespace etcfs::meta {

inline constexpr std::uint32_t kDefaultClusterBlocks = 64, kMaxClusterBlocks = 256;

inline bool is_cluster_size(std::uint64_t blocks) {
  return std::has_single_bit(blocks) && blocks <= kMaxClusterBlocks;
}

inline std::string_view overwrite_name(Overwrite mode) {
  return mode == Overwrite::kInPlace ? "in-place" : "redirect";
}

inline std::optional<Overwrite> parse_overwrite(std::string_view name) {
  for (const Overwrite mode : {Overwrite::kInPlace, Overwrite::kRedirect})
    if (name == overwrite_name(mode)) return mode;
  return std::nullopt;
}

}  // namespace etcfs::meta
