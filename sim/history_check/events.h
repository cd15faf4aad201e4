// Events of a history (docs/architecture/history.md) and the calls that they make up.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "sim/history_check/json.h"
#include "sim/history_check/linearizability.h"

namespace etcfs::history_check {

enum class End { kOk, kFail, kUnknown };

struct Call {
  std::string node;
  std::int64_t process = 0;
  std::string op;
  Json args;                // members of the invoke line
  Json result;              // members of the line that ended it
  End end = End::kUnknown;  // also: the history ended first
  std::int64_t called = 0, returned = kNever;
  std::string where;  // file and line of the call, for messages about bad input
};

std::string to_string(const Call& call, std::int64_t begin);  // times relative to `begin`, in ms

// The lines of any number of files, in any order: they are put in order by their times.
class Events {
 public:
  // The error, with its line; nullopt: all fine. `name` is for messages.
  std::optional<std::string> add(std::string_view text, const std::string& name);
  // Pairs up calls and returns; to be called once, after the last add().
  std::optional<std::string> pair_up();

  const std::deque<Call>& calls() const { return calls_; }
  std::int64_t begin() const { return begin_; }

 private:
  struct Event {
    std::string kind, node;
    std::int64_t process = 0, time = 0;
    Json json;
    std::string where;
  };
  std::vector<Event> events_;
  std::deque<Call> calls_;
  std::int64_t begin_ = 0;
};

}  // namespace etcfs::history_check
