// The syntax of option values, shared by etcfs, its mount helper and etcfsctl. Every parser ignores
// white space around the value and the case of units. See docs/configuration.md.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/units.h"

namespace etcfs::input {

// 4096, 64K, 1.5G, 8gb, 8Gi, "8 GiB". All units are powers of 1024.
std::optional<std::uint64_t> parse_size(std::string_view text);
// A size per second: 50M or 50MB/s.
std::optional<std::uint64_t> parse_rate(std::string_view text);
// 3 (seconds), 1.5s, 500ms, 2min, 1m30s; rounded to milliseconds.
std::optional<Nanos> parse_duration(std::string_view text);
// 400000, 400_000, 0x100; never negative.
std::optional<std::uint64_t> parse_count(std::string_view text);
// true/false, yes/no, on/off, 1/0.
std::optional<bool> parse_switch(std::string_view text);
// The option that `name` turns off, if it is a switch with "no" or "no-" in front.
std::optional<std::string> negated_switch(std::string_view name);

// The trimmed, non-empty items of a comma-separated list. The commas in a quoted value
// (context="a,b") do not separate.
std::vector<std::string> split_list(std::string_view list);
std::string join_list(const std::vector<std::string>& items);

}  // namespace etcfs::input
