#include "sim/history_check/cli.h"

#include <spdlog/fmt/fmt.h>

#include <CLI/CLI.hpp>
#include <fstream>
#include <iostream>
#include <iterator>

#include "sim/history_check/judge.h"

namespace etcfs::history_check {
namespace {

constexpr int kRight = 0, kWrong = 1, kBad = 2, kNotKnown = 3;

bool load(const std::string& file, Events& events, std::ostream& err) {
  std::ifstream in(file, std::ios::binary);
  const std::string text(std::istreambuf_iterator<char>(in), {});
  if (!in) {
    err << file << ": cannot be read\n";
    return false;
  }
  const auto wrong = events.add(text, file);
  if (wrong) err << *wrong << "\n";
  return !wrong;
}

int print(const Report& report, std::size_t calls, bool quiet, std::ostream& out) {
  std::size_t operations = 0, unknown = 0, configurations = 0;
  double seconds = 0;
  for (const PartitionReport& p : report.partitions) {
    if (!quiet || p.verdict != Verdict::kRight) out << to_string(p) << "\n";
    operations += p.operations;
    unknown += p.unknown;
    configurations += p.configurations;
    seconds += p.seconds;
  }
  const Verdict verdict = report.verdict();
  out << fmt::format(
      "{}: {} calls, {} failed and not judged; {} partitions with {} operations, {} of unknown "
      "outcome; "
      "{} configurations, {:.2f} s\n",
      verdict == Verdict::kRight   ? "right"
      : verdict == Verdict::kWrong ? "WRONG"
                                   : "unknown",
      calls, report.not_judged, report.partitions.size(), operations, unknown, configurations,
      seconds);
  return verdict == Verdict::kRight ? kRight : verdict == Verdict::kWrong ? kWrong : kNotKnown;
}

}  // namespace

int run(int argc, const char* const* argv, std::ostream& out, std::ostream& err) {
  CLI::App app{
      "Judges a history of file operations (docs/architecture/history.md): is there one order that "
      "explains "
      "all answers? Exit status 0: right, 1: wrong, 2: bad usage or input, 3: inconclusive "
      "(a limit was reached)."};
  std::vector<std::string> files;
  double time_limit_s = 0;
  bool quiet = false;
  Limits limits;
  app.add_option("FILE", files, "files of one history, in any order")->required();
  app.add_option("--time-limit", time_limit_s,
                 "seconds to search for, over all partitions (0: no limit)")
      ->check(CLI::NonNegativeNumber);
  app.add_option("--max-states", limits.configurations, "states to search per partition")
      ->capture_default_str();
  app.add_flag("-q,--quiet", quiet, "do not show the partitions that are right");
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& e) {
    return app.exit(e, out, err) == 0 ? kRight : kBad;
  }
  Events events;
  for (const std::string& file : files)
    if (!load(file, events, err)) return kBad;
  if (const auto wrong = events.pair_up()) {
    err << *wrong << "\n";
    return kBad;
  }
  if (time_limit_s > 0)
    limits.until = std::chrono::steady_clock::now() +
                   std::chrono::nanoseconds(static_cast<std::int64_t>(time_limit_s * 1e9));
  const Report report = judge(events, limits);
  if (!report.bad_input.empty()) {
    err << report.bad_input << "\n";
    return kBad;
  }
  if (report.verdict() == Verdict::kUnknown)
    err << "inconclusive: raise --max-states or --time-limit\n";
  return print(report, events.calls().size(), quiet, out);
}

}  // namespace etcfs::history_check
