#include "ctl/dump/warnings.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"

namespace etcfs::ctl::dump {

void Warnings::about_member(std::string_view path, std::string text) {
  constexpr std::size_t kMaxGroups = 100;
  if (const auto group = std::ranges::find(groups_, text, &Group::text); group != groups_.end())
    ++group->others;
  else if (groups_.size() < kMaxGroups)
    groups_.push_back({std::move(text), in_quotes(path)});
  else
    ++unlisted_;
}

std::vector<std::string> Warnings::lines() const {
  std::vector<std::string> lines;
  for (const auto& [text, member, others] : groups_)
    lines.push_back(others == 0 ? fmt::format("{}: {}", member, text)
                                : fmt::format("{} and {} more: {}", member, others, text));
  if (unlisted_ > 0) lines.push_back(fmt::format("{} more warnings are not shown", unlisted_));
  lines.insert(lines.end(), about_archive_.begin(), about_archive_.end());
  return lines;
}

}  // namespace etcfs::ctl::dump
