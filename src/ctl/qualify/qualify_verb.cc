// etcfsctl qualify: the command line, the signals, and what this host finds out alone.
#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <atomic>
#include <csignal>
#include <fstream>

#include "ctl/qualify/empty_disk.h"
#include "ctl/qualify/verdict.h"
#include "ctl/verb.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace qualify {
namespace {

struct QualifyOptions {
  Nanos wait = 300s;
  bool allow_data = false;
};

constinit std::atomic<bool> g_interrupted = false;

// Repeated signals do not end the process either, because the clean-up must finish.
void note_interrupts() {
  for (const int number : {SIGINT, SIGTERM, SIGHUP})
    if (std::signal(number, [](int) { g_interrupted = true; }) == SIG_IGN && number == SIGHUP)
      (void)std::signal(number, SIG_IGN);  // under nohup
}

Result<std::string> kernel_value(const std::string& name) {
  const std::string path = "/proc/sys/kernel/" + name;
  std::string line;
  if (!std::getline(std::ifstream(path), line)) return system_failure(path);
  return line;
}

Check check_for_in_place(const Common& common, const std::string& path) {
  const Nanos limit = input::parse_duration(common.setting("longest-request")).value_or(30s);
  const auto causes =
      block::io_timeout_warnings(block::topology_of(block::sysfs_directory(path)), limit);
  return doctor::verdict(
      "io-timeouts", causes.empty(), Level::kWarning,
      causes.empty() ? "none exceeds longest-request" : fmt::format("{}", fmt::join(causes, "; ")),
      "Without fence-agent=pr, a dead node's in-place files wait for these timeouts. Set no "
      "shorter longest-request.");
}

Result<Outcome> qualify_disk(const Context& context, const QualifyOptions& options, Checks checks) {
  const std::string& path = context.common.operands.at(0);
  ETCFS_TRY(const std::string name, kernel_value("hostname"));
  ETCFS_TRY(const std::string boot_id, kernel_value("random/boot_id"));
  ETCFS_TRY(const EmptyDisk disk, open_empty_disk(path, options.allow_data));
  checks.push_back(check_for_in_place(context.common, path));
  note_interrupts();
  context.err << "etcfsctl: waiting for the same command on a second host\n" << std::flush;
  return take_part(context, {.name = name,
                             .boot_id = boot_id,
                             .device = *disk.device,
                             .area = *disk.area,
                             .reservations = disk.reservations.get(),
                             .why_no_pr = disk.why_no_pr,
                             .checks = std::move(checks),
                             .patience = options.wait,
                             .interrupted = [] { return g_interrupted.load(); }});
}

int run_qualify(const Common& common, const QualifyOptions& options, std::ostream& out,
                std::ostream& err) {
  if (common.endpoints.empty() || common.fs_name.empty()) {
    err << "etcfsctl: " << (common.endpoints.empty() ? "--etcd" : "--fs")
        << " is required (see etcfsctl qualify --help)\n";
    return kUsage;
  }
  Checks checks;
  Outcome outcome;
  bool connected = false;
  doctor::check_etcd(common, checks, [&](const Context& context) {
    connected = true;
    const Result<Outcome> done = qualify_disk(context, options, std::exchange(checks, {}));
    outcome = done ? *done : Outcome{.failure = done.message()};
  });
  // These say why etcd cannot be used, or else whether this host reaches each of its members.
  outcome.checks.insert(outcome.checks.end(), checks.begin(), checks.end());
  if (!connected) {
    const auto cause = std::ranges::find(checks, Level::kError, &Check::level);
    outcome.failure = cause == checks.end() ? "etcd cannot be used" : cause->detail;
  }
  return print_verdict(common, common.operands.at(0), outcome, out, err);
}

}  // namespace
}  // namespace qualify

Verb qualify_verb() {
  auto options = std::make_shared<qualify::QualifyOptions>();
  return {
      .name = "qualify",
      .help = "Test an empty shared disk before mkfs; run it on two hosts at the same time",
      .options = {duration_option("--wait", options->wait,
                                  "Time to wait for the other host (default: 300s)", 100ms, 3600s),
                  flag_option(
                      "--allow-data", options->allow_data,
                      "Accept a disk that has no signature, but contents other than zeros")},
      .positionals = {{"DEVICE", "The shared block device"}},
      .exit_help =
          "Exit status: 0 suitable, 1 unsuitable, 2 wrong usage, 3 no verdict "
          "(refused, failed or interrupted).",
      .failed_status = qualify::kNoVerdict,
      .run_local = [options](const Common& common, std::ostream& out, std::ostream& err) {
        return qualify::run_qualify(common, *options, out, err);
      }};
}

}  // namespace etcfs::ctl
