#include "input/config_file.h"

#include <unistd.h>

#include <algorithm>
#include <array>

#include "base/text.h"
#include "input/config_syntax.h"
#include "input/endpoint.h"
#include "input/small_file.h"
#include "input/values.h"

namespace etcfs::input {
namespace {

constexpr auto kKeys = std::to_array<std::string_view>({"etcd",
                                                        "fs",
                                                        "device",
                                                        "node",
                                                        "mountpoint",
                                                        "options",
                                                        "foreground",
                                                        "ca",
                                                        "cert",
                                                        "key",
                                                        "user",
                                                        "password-file",
                                                        "members-file",
                                                        "ttl",
                                                        "start-timeout",
                                                        "etcd-quota",
                                                        "fence-agent",
                                                        "fence-timeout",
                                                        "longest-request",
                                                        "dirty-bytes",
                                                        "cached-inodes",
                                                        "mover-rate",
                                                        "metrics",
                                                        "metrics-volumes",
                                                        "power-saving",
                                                        "discard",
                                                        "log-level",
                                                        "log-file",
                                                        "slow-threshold",
                                                        "external-compaction",
                                                        "scrub",
                                                        "scrub-interval",
                                                        "scrub-rate",
                                                        "scrub-data",
                                                        "scrub-data-interval",
                                                        "scrub-data-rate",
                                                        "handover-dir",
                                                        "handover-wait",
                                                        "standby",
                                                        "ready-file",
                                                        "localflocks",
                                                        "direct-rdwr",
                                                        "lost-locks",
                                                        "on-loss",
                                                        "rejoin",
                                                        "peer-channel",
                                                        "peer-address",
                                                        "peer-ports"});
constexpr std::size_t kMaxWarnings = 10, kMaxValueBytes = 4096;

bool is_key(std::string_view key) {
  return std::find(kKeys.begin(), kKeys.end(), key) != kKeys.end();
}

// Every spelling of an option on the command line is a key too.
void resolve_alias(ConfigEntry& entry) {
  if (entry.key.starts_with("--")) entry.key.erase(0, 2);
  if (entry.key == "o" || entry.key == "-o") entry.key = "options";
  if (entry.key == "f" || entry.key == "-f") entry.key = "foreground";
  const auto negated = negated_switch(entry.key);
  if (!negated) return;
  entry.key = *negated;
  for (std::string& value : entry.values)
    if (const auto on = parse_switch(value)) value = *on ? "false" : "true";
}

Result<void> check_entry(const ConfigEntry& entry) {
  const std::string key = in_quotes(entry.key);
  if (entry.is_table)
    return invalid((is_key(entry.key) ? key + " is a table" : "unknown key " + key) +
                   ": the file takes no tables, write every key at the top level");
  if (!is_key(entry.key)) {
    std::string similar = lower_case(entry.key);
    std::replace(similar.begin(), similar.end(), '_', '-');
    return invalid("unknown key " + key +
                   (is_key(similar) ? " (did you mean '" + similar + "'?)" : ""));
  }
  for (const std::string& value : entry.values) {
    if (value.size() > kMaxValueBytes) return invalid("the value of " + key + " is too long");
    if (value.find('\0') != std::string::npos)
      return invalid("the value of " + key + " has a NUL byte");
  }
  return {};
}

Result<ConfigFile> collect(std::vector<ConfigEntry> entries, const std::string& path) {
  ConfigFile file;
  for (ConfigEntry& entry : entries) {
    resolve_alias(entry);
    const std::string place = path + ':' + std::to_string(entry.line);
    ETCFS_CHECK(check_entry(entry).context(place));
    if (entry.values.empty()) continue;
    const Setting setting{entry.values, place + ": " + entry.key, true};
    if (!file.settings.emplace(entry.key, setting).second && file.warnings.size() < kMaxWarnings)
      file.warnings.push_back(setting.origin + ": duplicate key; the first value is used");
  }
  return file;
}

// --- Files that version 0.1.0 could mount with keep their meaning.

// That version decoded no escapes, so "/a\tb" named a path with a backslash.
void keep_literal_paths(ConfigFile& file, std::string_view text) {
  for (const ConfigEntry& entry : parse_legacy_config(text)) {
    const auto found = file.settings.find(entry.key);
    if (found == file.settings.end() || entry.values.size() != 1) continue;
    const std::string& literal = entry.values[0];
    if (found->second.values == entry.values || literal.find('\\') == std::string::npos ||
        ::access(literal.c_str(), F_OK) != 0)
      continue;
    found->second.values = entry.values;
    file.warnings.push_back(found->second.origin +
                            ": the backslash is read literally because that path exists; write the "
                            "value in single quotes");
  }
}

// That version took a list inside a string: "[a,b]".
void unwrap_list(Setting& setting) {
  for (std::string& value : setting.values) {
    const bool ipv6 = std::count(value.begin(), value.end(), ':') > 1 && parse_endpoints(value);
    if (value.starts_with('[') && value.ends_with(']') && !ipv6)
      value = value.substr(1, value.size() - 2);
  }
}

// That version passed over an endpoint with an impossible port or host if another one worked.
void skip_bad_endpoints(Setting& etcd, std::vector<std::string>& warnings) {
  std::vector<std::string> usable;
  std::string error;
  for (const std::string& item : split_list(join_list(etcd.values))) {
    if (const auto parsed = parse_endpoints(item)) {
      usable.push_back(item);
    } else {
      if (item.find_first_of("/@ =") != std::string::npos && !item.starts_with("http")) return;
      error = parsed.message();
    }
  }
  if (usable.empty() || error.empty()) return;
  etcd.values = usable;
  warnings.push_back(etcd.origin + ": " + error + "; only the valid endpoints are used");
}

}  // namespace

Result<ConfigFile> parse_config_file(std::string_view text, const std::string& path) {
  const auto toml = parse_toml(text);
  const auto collected = collect(toml ? *toml : parse_legacy_config(text), path);
  if (!collected)
    return invalid((toml ? "" : path + ':' + toml.message() + "; ") + collected.message());
  ConfigFile file = *collected;
  if (toml) {
    keep_literal_paths(file, text);
  } else {
    file.warnings.insert(file.warnings.begin(), path + ':' + toml.message() +
                                                    "; the file is read in the legacy INI syntax");
  }
  for (auto& [key, setting] : file.settings) {
    if (key == "etcd" || key == "options") unwrap_list(setting);
    if (key == "etcd") skip_bad_endpoints(setting, file.warnings);
  }
  return file;
}

Result<ConfigFile> read_config_file(const std::string& path) {
  ETCFS_TRY(std::string lines, read_small_file(path));
  if (lines.find('\n') == std::string::npos) std::replace(lines.begin(), lines.end(), '\r', '\n');
  return parse_config_file(lines, path);
}

}  // namespace etcfs::input
