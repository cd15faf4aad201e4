// The two syntaxes of a configuration file. Neither parser knows which keys exist.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace etcfs::input {

struct ConfigEntry {
  std::string key;
  // Strings are decoded. Other values are kept as written: `node = 1.10` names the node "1.10".
  std::vector<std::string> values;
  std::size_t line = 0;
  bool is_table = false;
};

// Both return entries in the order of the file, and treat a table [default] as the top level.

// An error has the form "LINE: cause".
Result<std::vector<ConfigEntry>> parse_toml(std::string_view text);

// The INI-like syntax that version 0.1.0 read: optional quotes, no escapes, comments with ';',
// switches without a value. It must not change, because existing files depend on its details.
std::vector<ConfigEntry> parse_legacy_config(std::string_view text);

}  // namespace etcfs::input
