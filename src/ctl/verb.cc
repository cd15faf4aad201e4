#include "ctl/verb.h"

#include <spdlog/fmt/fmt.h>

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

Option flag_option(std::string name, bool& value, std::string help) {
  return {std::move(name), {}, std::move(help), setter(value, input::parse_switch, "yes or no")};
}

Option text_option(std::string name, std::string value_name, std::string& value, std::string help) {
  const auto parse = [](const std::string& text) { return text; };
  return {std::move(name), std::move(value_name), std::move(help), setter(value, parse, "text")};
}

Option count_option(std::string name, std::uint64_t& value, std::string help) {
  return {std::move(name), "N", std::move(help), setter(value, input::parse_count, "a count")};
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
