// Reads the small text files that users name in options. Pipes and devices work too: no function
// reads much more than kMaxSmallFileBytes. Error messages begin with the path.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "base/result.h"
#include "base/units.h"

namespace etcfs::input {

inline constexpr std::size_t kMaxSmallFileBytes = kMiB;

// The contents without a UTF-8 byte order mark.
Result<std::string> read_small_file(const std::string& path);

// What the first line of a password file can mean, the most likely first: the line without a byte
// order mark and carriage return, the line exactly as stored, and the line without outer spaces.
// Most files give one password.
Result<std::vector<std::string>> read_passwords(const std::string& path);

}  // namespace etcfs::input
