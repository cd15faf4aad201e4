#include "ctl/verb.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "base/text.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

template <typename T, typename Parser>
auto setter(T& value, Parser parse, std::string expected) {
  return [&value, parse, expected = std::move(expected)](const std::string& text) -> Result<void> {
    const std::optional<T> parsed = parse(text);
    if (!parsed) return invalid(in_quotes(text) + " is not " + expected);
    value = *parsed;
    return {};
  };
}

}  // namespace

std::optional<std::uint64_t> parse_typed_count(std::string_view text) {
  std::string word = lower_case(trimmed(text));
  if (word.starts_with('+')) word.erase(0, 1);
  const std::size_t end = std::min(word.find_first_not_of("0123456789_,."), word.size());
  const std::string_view unit = trimmed(std::string_view(word).substr(end));
  const std::size_t power = unit.empty() ? 0 : std::string_view("kmg").find(unit[0]) + 1;
  if (end == 0 || (!unit.empty() && power == 0)) return input::parse_count(word);
  if (unit.size() > 1 && unit.substr(1) != "i") return std::nullopt;

  // Countries differ on 1.000 and 1,5, so a comma needs three digits, and a point a unit.
  std::string number = word.substr(0, end);
  const std::size_t point = std::min(number.find('.'), end);
  const std::string fraction = number.substr(std::min(point + 1, end));
  if (point < end && (unit.empty() || fraction.empty() || fraction.size() > 2)) return std::nullopt;
  number.resize(point);
  for (std::size_t at = number.size(); at > 4 && number[at - 4] == ','; at -= 4)
    number.erase(at - 4, 1);
  number += fraction;
  number.erase(0, std::min(number.find_first_not_of('0'), number.size() - 1));  // not octal
  std::optional<std::uint64_t> count = input::parse_count(number);
  for (std::size_t i = 0; count && i < power; ++i)
    if (__builtin_mul_overflow(*count, unit.size() > 1 ? 1024 : 1000, &*count)) return std::nullopt;
  for (std::size_t i = 0; count && i < fraction.size(); ++i) *count /= 10;
  return count;
}

Option dry_run_option(bool& value) {
  return flag_option("--dry-run", value, "Only print what would be removed");
}

Option flag_option(std::string name, bool& value, std::string help) {
  return {std::move(name), {}, std::move(help), setter(value, input::parse_switch, "yes or no")};
}

Option text_option(std::string name, std::string value_name, std::string& value, std::string help) {
  const auto parse = [](const std::string& text) { return text; };
  return {std::move(name), std::move(value_name), std::move(help), setter(value, parse, "text")};
}

Option count_option(std::string name, std::uint64_t& value, std::string help) {
  return {std::move(name), "N", std::move(help), setter(value, parse_typed_count, "a count")};
}

Option size_option(std::string name, std::uint64_t& bytes, std::string help) {
  return {std::move(name), "SIZE", std::move(help),
          setter(bytes, input::parse_rate, "a size such as 50M")};
}

Option duration_option(std::string name, Nanos& value, std::string help, Nanos least, Nanos most) {
  const auto parse = [least, most](const std::string& text) {
    const auto duration = input::parse_duration(text);
    return duration && *duration >= least && *duration <= most ? duration : std::nullopt;
  };
  using Seconds = std::chrono::duration<double>;
  return {std::move(name), "DURATION", std::move(help),
          setter(value, parse,
                 fmt::format("a duration between {:g}s and {:g}s", Seconds(least).count(),
                             Seconds(most).count()))};
}

#define ETCFS_VERB(name) Verb name##_verb();
#include "ctl/verbs.def"
#undef ETCFS_VERB

std::vector<Verb> declared_verbs() {
  return {
#define ETCFS_VERB(name) name##_verb(),
#include "ctl/verbs.def"
#undef ETCFS_VERB
  };
}

}  // namespace etcfs::ctl
