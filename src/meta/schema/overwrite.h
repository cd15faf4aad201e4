// The names of the overwrite modes, in options and reports.
#pragma once

#include <optional>
#include <string_view>

#include "meta/schema/records.h"

namespace etcfs::meta {

inline std::string_view overwrite_name(Overwrite mode) {
  return mode == Overwrite::kInPlace ? "in-place" : "redirect";
}

inline std::optional<Overwrite> parse_overwrite(std::string_view name) {
  for (const Overwrite mode : {Overwrite::kInPlace, Overwrite::kRedirect})
    if (name == overwrite_name(mode)) return mode;
  return std::nullopt;
}

}  // namespace etcfs::meta
