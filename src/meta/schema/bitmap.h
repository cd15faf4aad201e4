// The bitmaps of free maps and pins: bit b of byte a stands for block 8a + b.
#pragma once

#include <algorithm>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::meta {

inline void set_bits(std::string& bits, DeviceRange run) {
  for (std::uint64_t b = run.block; b < run.end();) {
    const std::uint64_t count = std::min(8 - b % 8, run.end() - b);
    bits[b / 8] = static_cast<char>(bits[b / 8] | ((1 << count) - 1) << b % 8);
    b += count;
  }
}

// Appends the runs of set bits. The last range in `runs` is extended if it is adjacent.
inline void append_runs(std::string_view bits, std::uint64_t first_block,
                        std::vector<DeviceRange>& runs) {
  for (std::uint64_t b = 0; b < 8 * bits.size();) {
    const auto byte = static_cast<unsigned char>(bits[b / 8]);
    const std::uint64_t step = byte == 0 || byte == 0xff ? 8 : 1;
    if ((byte >> b % 8 & 1) != 0) {
      if (runs.empty() || runs.back().end() != first_block + b)
        runs.push_back({first_block + b, 0});
      runs.back().blocks += step;
    }
    b += step;
  }
}

}  // namespace etcfs::meta
