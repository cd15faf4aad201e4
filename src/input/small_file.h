// Reads and writes the small text files that users name in options. Pipes and devices can be read
// too: no function reads much more than kMaxSmallFileBytes. Error messages begin with the path.
#pragma once

#include <sys/types.h>

#include <cstddef>
#include <optional>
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

// Replaces the file in one durable step, and creates missing directories. The file never has
// other rights than `mode`.
Result<void> write_small_file(const std::string& path, std::string_view text, mode_t mode,
                              std::optional<gid_t> group = std::nullopt);

}  // namespace etcfs::input
