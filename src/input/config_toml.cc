// The only user of toml++.
#include <toml++/toml.h>

#include <algorithm>

#include "base/text.h"
#include "input/config_syntax.h"

namespace etcfs::input {
namespace {

using Lines = std::vector<std::string_view>;

Lines split_lines(std::string_view text) {
  Lines lines;
  for (std::size_t at = 0; at <= text.size(); at += lines.back().size() + 1)
    lines.push_back(text.substr(at, text.find('\n', at) - at));
  return lines;
}

// The source text of a number, boolean or date. toml++ counts columns in characters.
std::string as_written(const toml::node& node, const Lines& lines) {
  const toml::source_position begin = node.source().begin;
  std::string_view rest = lines.at(begin.line - 1);
  for (unsigned column = 1; column < begin.column; ++column) rest.remove_prefix(utf8_length(rest));
  return std::string(trimmed(rest.substr(0, rest.find_first_of(",]}#"))));
}

// The recursion is bounded: toml++ limits the nesting of arrays.
void add_values(const toml::node& node, const Lines& lines, ConfigEntry& entry) {
  if (const auto* array = node.as_array()) {
    for (const toml::node& item : *array) add_values(item, lines, entry);
  } else if (const auto* string = node.as_string()) {
    entry.values.push_back(string->get());
  } else if (node.is_table()) {
    entry.is_table = true;
  } else {
    entry.values.push_back(as_written(node, lines));
  }
}

std::vector<ConfigEntry> entries_of(const toml::table& root, const Lines& lines) {
  std::vector<ConfigEntry> entries;
  std::vector<const toml::table*> tables{&root};
  for (std::size_t i = 0; i < tables.size(); ++i) {
    for (const auto& [key, node] : *tables[i]) {
      const bool is_default = i == 0 && lower_case(key.str()) == "default";
      if (is_default && node.is_table()) {
        tables.push_back(node.as_table());
      } else if (is_default && node.is_array_of_tables()) {
        for (const toml::node& item : *node.as_array()) tables.push_back(item.as_table());
      } else {
        entries.push_back({.key = std::string(key.str()), .line = key.source().begin.line});
        add_values(node, lines, entries.back());
      }
    }
  }
  std::sort(entries.begin(), entries.end(),
            [](const ConfigEntry& a, const ConfigEntry& b) { return a.line < b.line; });
  return entries;
}

// toml++ recurses once per part of a dotted key, and as_written() scans a line once per value.
// Returns the number of the line at which either would become too expensive, or 0.
std::size_t first_excessive_line(const Lines& lines) {
  constexpr std::ptrdiff_t kMaxSeparators = 4096;
  std::ptrdiff_t separators = 0;
  for (std::size_t i = 0; i < lines.size(); ++i) {
    if (trimmed(lines[i]).starts_with('#')) continue;
    separators += std::count_if(lines[i].begin(), lines[i].end(),
                                [](char c) { return c == '.' || c == ','; });
    if (separators > kMaxSeparators) return i + 1;
  }
  return 0;
}

}  // namespace

Result<std::vector<ConfigEntry>> parse_toml(std::string_view text) {
  const Lines lines = split_lines(text);
  if (const std::size_t line = first_excessive_line(lines))
    return invalid(std::to_string(line) + ": too many values or dotted keys");
  try {
    return entries_of(toml::parse(text), lines);
  } catch (const toml::parse_error& error) {
    return invalid(std::to_string(error.source().begin.line) +
                   ": not valid TOML: " + escape_controls(error.description()));
  }
}

}  // namespace etcfs::input
