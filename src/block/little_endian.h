// Integers as block 0 stores them.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace etcfs::block {

inline void store_le(std::string& bytes, std::size_t at, std::uint64_t value,
                     std::size_t width = 8) {
  for (std::size_t i = 0; i < width; ++i) bytes.at(at + i) = static_cast<char>(value >> (8 * i));
}

inline std::uint64_t load_le(std::string_view bytes, std::size_t at) {
  std::uint64_t value = 0;
  for (std::size_t i = 0; i < 8; ++i)
    value |= std::uint64_t{static_cast<unsigned char>(bytes.at(at + i))} << (8 * i);
  return value;
}

}  // namespace etcfs::block
