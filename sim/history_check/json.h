// One flat JSON object per line: what the history format needs of JSON, and no more. Values are
// integers, strings, booleans (as 0 and 1), null (as an absent member), and arrays of integers or
// of strings.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

namespace etcfs::history_check {

using Integers = std::vector<std::int64_t>;
using Strings = std::vector<std::string>;
using Value = std::variant<std::int64_t, std::string, Integers, Strings>;

class Json {
 public:
  // nullopt: not such an object; `why` says where and what.
  static std::optional<Json> parse(std::string_view line, std::string* why);

  // Absent, or of another type: nullptr. An empty array is of both types of arrays.
  const std::int64_t* find_integer(const std::string& name) const;
  const std::string* find_string(const std::string& name) const;
  const Integers* find_integers(const std::string& name) const;
  const Strings* find_strings(const std::string& name) const;
  bool has(const std::string& name) const { return members_.contains(name); }

  const std::map<std::string, Value>& members() const { return members_; }
  std::map<std::string, Value>& members() { return members_; }

 private:
  std::map<std::string, Value> members_;
};

// An object to be written. The members keep their order.
class Members {
 public:
  template <class T>
  Members& add(const char* name, const T& value) {
    if constexpr (std::is_integral_v<T>)
      members_.emplace_back(name, static_cast<std::int64_t>(value));
    else if constexpr (std::is_convertible_v<T, std::string_view>)
      members_.emplace_back(name, std::string(value));
    else
      members_.emplace_back(name, value);
    return *this;
  }
  Members& add(const Members& more) {
    members_.insert(members_.end(), more.members_.begin(), more.members_.end());
    return *this;
  }
  std::string line() const;

 private:
  std::vector<std::pair<std::string, Value>> members_;
};

std::string to_string(const Value& value);  // for people; long arrays are shortened

}  // namespace etcfs::history_check
