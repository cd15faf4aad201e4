#include "input/values.h"

#include <libmount/libmount.h>

#include <algorithm>
#include <cctype>
#include <charconv>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <initializer_list>

#include "base/text.h"

namespace etcfs::input {
namespace {

bool one_of(std::string_view word, std::initializer_list<std::string_view> words) {
  return std::find(words.begin(), words.end(), word) != words.end();
}

// Trimmed, in lower case, and without the underscores that TOML allows between digits.
std::string normalized(std::string_view text) {
  const std::string lower = lower_case(trimmed(text));
  const auto digit = [&](std::size_t i) {
    return std::isxdigit(static_cast<unsigned char>(lower[i])) != 0;
  };
  std::string out;
  for (std::size_t i = 0; i < lower.size(); ++i)
    if (lower[i] != '_' || i == 0 || !digit(i - 1) || !digit(i + 1)) out += lower[i];
  return out;
}

struct Quantity {
  double number = 0;
  std::string unit;
};

// Removes a non-negative number and the letters after it from the front of `text`.
std::optional<Quantity> take_quantity(std::string& text) {
  if (text.starts_with("0o") || text.starts_with("0b"))  // TOML has these, strtod() does not
    if (const auto count = parse_count(text)) text = std::to_string(*count);
  char* end = nullptr;
  const double number = std::strtod(text.c_str(), &end);
  const auto used = static_cast<std::size_t>(end - text.c_str());
  if (used == 0 || !std::isfinite(number) || number < 0) return std::nullopt;
  text.erase(0, text.find_first_not_of(" \t", used));
  Quantity quantity{number, text.substr(0, text.find_first_not_of("abcdefghijklmnopqrstuvwxyz"))};
  text.erase(0, quantity.unit.size());
  return quantity;
}

std::optional<double> milliseconds_in(std::string_view unit) {
  if (one_of(unit, {"ms", "msec"})) return 1;
  if (one_of(unit, {"s", "sec", "secs", "second", "seconds"})) return 1e3;
  if (one_of(unit, {"m", "min", "mins", "minute", "minutes"})) return 60e3;
  if (one_of(unit, {"h", "hr", "hour", "hours"})) return 3600e3;
  if (one_of(unit, {"d", "day", "days"})) return 86400e3;
  return std::nullopt;
}

}  // namespace

std::optional<std::uint64_t> parse_size(std::string_view text) {
  std::string rest = normalized(text);
  const auto quantity = take_quantity(rest);
  if (!quantity || !rest.empty()) return std::nullopt;
  double bytes = quantity->number;
  if (const std::string_view unit = quantity->unit; !one_of(unit, {"", "b"})) {
    const std::size_t power = std::string_view("kmgtpe").find(unit[0]);
    if (power == std::string_view::npos || !one_of(unit.substr(1), {"", "b", "i", "ib"}))
      return std::nullopt;
    bytes = std::ldexp(bytes, 10 * static_cast<int>(power + 1));
  }
  if (bytes >= 0x1p63) return std::nullopt;
  return static_cast<std::uint64_t>(bytes);
}

std::optional<std::uint64_t> parse_rate(std::string_view text) {
  std::string size = normalized(text);
  if (size.ends_with("/s")) size.resize(size.size() - 2);
  return parse_size(size);
}

std::optional<Nanos> parse_duration(std::string_view text) {
  constexpr double kMaxMilliseconds = 9e12;  // what Nanos can hold
  std::string rest = normalized(text);
  double total = 0;
  for (bool first = true; first || !rest.empty(); first = false) {
    const auto part = take_quantity(rest);
    if (!part) return std::nullopt;
    const bool bare = first && rest.empty() && part->unit.empty();
    const auto scale = milliseconds_in(bare ? "s" : part->unit);
    if (!scale) return std::nullopt;
    total += part->number * *scale;
  }
  if (total > kMaxMilliseconds) return std::nullopt;
  return std::chrono::milliseconds(std::llround(total));
}

std::optional<std::uint64_t> parse_count(std::string_view text) {
  std::string digits = normalized(text);
  if (digits.starts_with('+')) digits.erase(0, 1);
  int base = digits.starts_with('0') ? 8 : 10;
  for (const auto& [prefix, radix] : {std::pair{"0x", 16}, {"0o", 8}, {"0b", 2}}) {
    if (!digits.starts_with(prefix)) continue;
    digits.erase(0, 2);
    base = radix;
    break;
  }
  std::uint64_t count = 0;
  const char* const end = digits.data() + digits.size();
  const auto result = std::from_chars(digits.data(), end, count, base);
  if (result.ec != std::errc() || result.ptr != end) return std::nullopt;
  return count;
}

std::optional<bool> parse_switch(std::string_view text) {
  const std::string word = normalized(text);
  if (one_of(word, {"true", "t", "yes", "y", "on", "enable", "+"})) return true;
  if (one_of(word, {"false", "f", "no", "n", "off", "disable", "-"})) return false;
  char* end = nullptr;
  const auto number = std::strtoll(word.c_str(), &end, 10);
  if (end == word.c_str()) return std::nullopt;
  return number > 0;
}

std::optional<std::string> negated_switch(std::string_view name) {
  if (!name.starts_with("no")) return std::nullopt;
  name.remove_prefix(name.starts_with("no-") ? 3 : 2);
  if (name != "discard" && name != "scrub" && name != "rejoin" && name != "peer-channel")
    return std::nullopt;
  return std::string(name);
}

// Returns the first item and moves `rest` behind it. libmount would drop everything after an
// unmatched quote, and would pair a quote inside a file name with a later one. Such an item ends at
// the next comma instead.
static std::string_view take_item(char*& rest) {
  const std::string_view plain(rest, std::strcspn(rest, ","));
  const std::size_t quote = plain.find('"');
  const bool literal_quote = quote != std::string_view::npos && quote != plain.find('=') + 1;
  char *name = nullptr, *value = nullptr;
  std::size_t name_size = 0, value_size = 0;
  if (!literal_quote &&
      ::mnt_optstr_next_option(&rest, &name, &name_size, &value, &value_size) == 0)
    return {name, value ? value + value_size : name + name_size};
  rest += plain.size();
  return plain;
}

std::vector<std::string> split_list(std::string_view list) {
  std::vector<std::string> items;
  std::string text(list);
  for (char* rest = text.data(); rest < text.data() + text.size();) {
    if (*rest == ',' || *rest == '\0')
      ++rest;
    else if (const auto item = trimmed(take_item(rest)); !item.empty())
      items.emplace_back(item);
  }
  return items;
}

std::string join_list(const std::vector<std::string>& items) {
  std::string list;
  for (const std::string& item : items) list.append(list.empty() ? "" : ",").append(item);
  return list;
}

}  // namespace etcfs::input
