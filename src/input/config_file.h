// The configuration file that etcfs and etcfsctl take with --config. This module checks the syntax
// and the keys; each program checks the values that it uses.
#pragma once

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace etcfs::input {

struct Setting {
  std::vector<std::string> values;  // at least one
  std::string origin;               // for messages: "FILE:LINE: ttl" or "--ttl"
  bool from_file = false;
};
using Settings = std::map<std::string, Setting>;  // by long option name

struct ConfigFile {
  Settings settings;
  std::vector<std::string> warnings;
};

// Messages begin with "FILE:LINE: ". A file that is not valid TOML is read in the legacy syntax,
// with a warning.
Result<ConfigFile> read_config_file(const std::string& path);
Result<ConfigFile> parse_config_file(std::string_view text, const std::string& path);

}  // namespace etcfs::input
