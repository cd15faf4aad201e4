// Prints findings with their paths and the next step, for check and fsck.
#pragma once

#include <ostream>
#include <set>

#include "base/text.h"
#include "check/paths.h"
#include "ctl/output.h"

namespace etcfs::ctl {

using Problems = std::vector<check::Problem>;

inline void print_problems(std::ostream& out, const Problems& problems, std::uint64_t most) {
  constexpr std::size_t kMaxPaths = 10;
  for (std::size_t i = 0; i < problems.size() && i < most; ++i) {
    const auto& [finding, paths] = problems[i];
    out << check::to_string(finding) << '\n';
    for (std::size_t n = 0; n < paths.size() && n < kMaxPaths; ++n)
      out << "  path " << escape_controls(paths[n]) << '\n';
    if (paths.size() > kMaxPaths) out << "  and " << paths.size() - kMaxPaths << " more (--json)\n";
  }
  if (problems.size() > most)
    out << "... and " << problems.size() - most << " more (--most, --json)\n";
}

inline void print_next_steps(std::ostream& out, const Problems& problems,
                             const std::string& fsck_options) {
  std::set<std::string> printed;
  for (const check::Problem& problem : problems)
    if (const auto step = check::next_step(problem.finding.code, fsck_options);
        printed.insert(step).second)
      out << "next step: " << step << '\n';
}

inline void add_problems(Json& json, std::string_view name, const Problems& problems,
                         const std::string& fsck_options) {
  json.begin_array(name);
  for (const auto& [finding, paths] : problems) {
    json.begin_object()
        .field("code", check::code_name(finding.code))
        .field("key", check::printable(finding.key))
        .field("message", finding.message)
        .field("next_step", check::next_step(finding.code, fsck_options))
        .begin_array("paths");
    for (const std::string& path : paths) json.item(path);
    json.end().end();
  }
  json.end();
}

}  // namespace etcfs::ctl
