// Sizes, times and UUIDs as messages show them.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "base/units.h"

namespace etcfs {

std::string human_bytes(std::uint64_t bytes);   // "512 B", "16.0 MiB", "1.5 TiB"
std::string utc(WallTime time);                 // "2026-11-30T20:47:16Z"
std::string uuid_text(std::string_view bytes);  // 8-4-4-4-12, of 16 bytes

}  // namespace etcfs
