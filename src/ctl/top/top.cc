// top: the live activity of a local mount. Each report is the difference of two status pages of the
// daemon (daemon/monitoring/monitor.cc). The report is built as JSON, and the screen from that.
#include <spdlog/fmt/fmt.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <iostream>
#include <nlohmann/json.hpp>
#include <sstream>
#include <thread>

#include "base/metrics.h"
#include "base/text.h"
#include "ctl/output.h"
#include "ctl/top/status_client.h"
#include "ctl/verb.h"
#include "input/mounts.h"

namespace etcfs::ctl {
namespace {

using Value = nlohmann::ordered_json;

// The change between two pages. If `before` is null or of another process, the interval begins at
// the start of the process. Throws Value::exception if a member is missing.
class Interval {
 public:
  Interval(const Value& before, const Value& after)
      : before_(before.is_object() && before.at("started_ns") == after.at("started_ns") ? &before
                                                                                        : nullptr),
        after_(after) {}

  Value report() const {
    Value report{{"state", after_.at("state")},
                 {"interval_seconds", length()},
                 {"in_flight", after_.at("in_flight")}};
    for (const char* name : {"live_nodes", "dirty_bytes", "uncommitted_steps", "cached_inodes"})
      report[name] = after_.at("gauges").at(name).at("");
    for (const std::string name :
         {"read_bytes", "written_bytes", "device_read_bytes", "device_written_bytes",
          "locks_given_up", "slow_operations", "io_errors"})
      report[name] = increase(name + "_total");
    report["operations"] = latencies("fuse_request_seconds");
    report["lock_waits"] = latency("lock_seconds");
    report["commits"] = latency("etcd_transaction_seconds");
    report["device"] = latencies("device_request_seconds");
    const std::string waits = "request_wait_seconds_total";
    for (const auto& cause : after_.at("counters").at(waits).items())
      report["wait_seconds"][cause.key()] = in_seconds(Nanos(increase(waits, cause.key())));
    if (after_.at("gauges").contains("peers_connected")) report["peers"] = peers();
    report["requests"] = after_.at("requests");
    return report;
  }

 private:
  double length() const {
    const auto uptime = [](const Value* page) {
      return Nanos(page ? page->at("uptime_ns").get<std::int64_t>() : 0);
    };
    return in_seconds(uptime(&after_) - uptime(before_));
  }

  std::uint64_t increase(const std::string& name, const std::string& label = {}) const {
    const auto read = [&](const Value* page) {
      return page ? page->at("counters").at(name).at(label).get<std::uint64_t>() : 0;
    };
    return read(&after_) - read(before_);
  }

  Value latency(const std::string& name, const std::string& label = {}) const {
    const auto read = [&](const Value* page) {
      metrics::Distribution distribution;
      if (!page) return distribution;
      const Value& histogram = page->at("histograms").at(name).at(label);
      histogram.at("counts").get_to(distribution.counts);
      histogram.at("nanos").get_to(distribution.nanos);
      return distribution;
    };
    const metrics::Distribution change = read(&after_).since(read(before_));
    return {{"count", change.count()},
            {"per_second", static_cast<double>(change.count()) / length()},
            {"mean_seconds", in_seconds(change.mean())},
            {"p50_seconds", in_seconds(change.quantile(0.5))},
            {"p99_seconds", in_seconds(change.quantile(0.99))}};
  }

  Value latencies(const std::string& name) const {
    Value all = Value::object();
    for (const auto& series : after_.at("histograms").at(name).items())
      all[series.key()] = latency(name, series.key());
    return all;
  }

  // Older daemons do not have these.
  Value peers() const {
    const auto gauge = [this](const char* name) { return after_.at("gauges").at(name).at(""); };
    return {{"listening", gauge("peer_channel_listening") == 1},
            {"connected", gauge("peers_connected")},
            {"unreachable", gauge("peers_unreachable")},
            {"served", increase("peer_requests_served_total")},
            {"not_sent", increase("peer_requests_total", "not_sent")},
            {"unknown", increase("peer_requests_total", "unknown")},
            {"requests", latency("peer_request_seconds")}};
  }

  const Value* const before_;
  const Value& after_;
};

// Reports on the time since `page` and replaces it by a new one.
Value next_report(const Common& common, const input::Mount& mount, Value& page) {
  Value report{{"fs", escape_controls(common.fs_name)},
               {"node", escape_controls(common.setting("node"))},
               {"mountpoint", escape_controls(mount.mountpoint)},
               {"state", "unreachable"}};
  const auto text = fetch_status(mount.device);
  if (!text) {
    report["error"] = text.message();
    return report;
  }
  try {
    Value next = Value::parse(*text);
    report.update(Interval(page, next).report());
    report["node"] = next.at("node");
    page = std::move(next);
  } catch (const Value::exception& error) {
    report["error"] = "cannot read the daemon's reply: " + escape_controls(error.what());
  }
  return report;
}

double number(const Value& object, const char* key) { return object.value(key, 0.0); }

std::string duration_text(double seconds) {
  if (seconds == 0) return "-";
  if (seconds < 1e-3) return fmt::format("{:.0f} us", seconds * 1e6);
  return seconds < 1 ? fmt::format("{:.1f} ms", seconds * 1e3) : fmt::format("{:.1f} s", seconds);
}

std::string summary_text(const Value& report) {
  const auto bytes = [&](const char* key, double divisor) {
    return human_bytes(static_cast<std::uint64_t>(number(report, key) / divisor));
  };
  const double length = number(report, "interval_seconds");
  std::multimap<double, std::string, std::greater<>> causes;
  for (const auto& cause : report.at("wait_seconds").items())
    causes.emplace(cause.value().get<double>(), cause.key());
  std::string waits;
  for (const auto& [time, cause] : causes)
    if (time > 0)
      waits += fmt::format("{}{} {}", waits.empty() ? "" : ", ", cause, duration_text(time));
  return fmt::format(
      "Requests  {} in flight, {} slow, {} failed with EIO\n"
      "Time in   {}\n"
      "File I/O  read {}/s, write {}/s, {} dirty\n"
      "Device    read {}/s, write {}/s\n"
      "Cluster   {} live nodes, {} locks released, {} changes not committed\n",
      number(report, "in_flight"), number(report, "slow_operations"), number(report, "io_errors"),
      waits.empty() ? "-" : waits, bytes("read_bytes", length), bytes("written_bytes", length),
      bytes("dirty_bytes", 1), bytes("device_read_bytes", length),
      bytes("device_written_bytes", length), number(report, "live_nodes"),
      number(report, "locks_given_up"), number(report, "uncommitted_steps"));
}

std::string peers_text(const Value& report) {
  if (!report.contains("peers")) return {};
  const Value& peers = report.at("peers");
  if (!peers.value("listening", false))
    return "Peers     the channel is off, or cannot listen (see the log)\n";
  return fmt::format("Peers     {} connected, {} unreachable, {} requests served, {} failed\n",
                     number(peers, "connected"), number(peers, "unreachable"),
                     number(peers, "served"), number(peers, "not_sent") + number(peers, "unknown"));
}

std::string requests_text(const Value& requests, std::size_t limit) {
  if (requests.empty()) return {};
  Table table({"IN FLIGHT", "AGE", "WAITING FOR", "PID", "PATH"});
  for (std::size_t i = 0; i < std::min(requests.size(), limit); ++i) {
    const Value& request = requests[i];
    table.row({request.value("operation", ""), duration_text(number(request, "seconds")),
               request.value("waiting_for", ""), std::to_string(request.value("pid", 0U)),
               request.value("path", "")});
  }
  return '\n' + table.text();
}

std::string latency_text(const Value& report) {
  Table table({"OPERATION", "PER SECOND", "MEAN", "P50", "P99"});
  const auto add = [&](const std::string& name, const Value& latency) {
    table.row({name, fmt::format("{:.1f}", number(latency, "per_second")),
               duration_text(number(latency, "mean_seconds")),
               duration_text(number(latency, "p50_seconds")),
               duration_text(number(latency, "p99_seconds"))});
  };
  add("lock wait", report.at("lock_waits"));
  add("etcd commit", report.at("commits"));
  if (report.contains("peers")) add("peer request", report.at("peers").at("requests"));
  for (const auto& kind : report.at("device").items()) add("device " + kind.key(), kind.value());
  std::multimap<double, std::string, std::greater<>> by_total_time;
  for (const auto& operation : report.at("operations").items())
    if (const double count = number(operation.value(), "count"); count > 0)
      by_total_time.emplace(count * number(operation.value(), "mean_seconds"), operation.key());
  for (const auto& [time, name] : by_total_time) add(name, report.at("operations").at(name));
  return '\n' + table.text();
}

std::string report_text(const Value& report, std::size_t request_limit) {
  const std::string title =
      fmt::format("{}  filesystem {}, node {}: {}\n", report.value("mountpoint", ""),
                  report.value("fs", ""), report.value("node", ""), report.value("state", ""));
  if (report.contains("error")) return title + report.value("error", "") + '\n';
  return title + summary_text(report) + peers_text(report) +
         requests_text(report.at("requests"), request_limit) + latency_text(report);
}

// Redraws the terminal, cropped to its size. Leaves no terminal mode to restore after Ctrl-C.
std::string screen_text(const Value& report) {
  winsize size{};
  const int rows =
      ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_row > 0 ? size.ws_row : 24;
  std::istringstream lines(report_text(report, rows / 5));
  std::string screen = "\x1b[H\x1b[J\x1b[?7l";  // home, erase, no line wrap
  std::string line;
  for (int row = 1; row < rows && std::getline(lines, line); ++row) screen += line + '\n';
  return screen + "\x1b[?7h";
}

struct TopOptions {
  static constexpr std::uint64_t kUnset = UINT64_MAX;
  Nanos interval = 1s;
  std::uint64_t count = kUnset;
};

int top(const Common& common, const TopOptions& options, std::ostream& out, std::ostream& err) {
  const auto fail = [&](const std::string& why, int status = kFailed) {
    err << "etcfsctl: " << escape_controls(why) << '\n';
    return status;
  };
  const std::string path =
      common.mountpoint.empty() ? common.setting("mountpoint") : common.mountpoint;
  if (path.empty())
    return fail("top needs a mount point on this host, or a --config file that names one", kUsage);
  const auto mount = input::mount_of_path(path);
  if (!mount) return fail(mount.message());
  const bool terminal = !common.json && &out == &std::cout && ::isatty(STDOUT_FILENO) == 1;
  const std::uint64_t default_count = terminal ? 0 : 1;
  const std::uint64_t count = options.count == TopOptions::kUnset ? default_count : options.count;
  Value page;
  Value report = next_report(common, *mount, page);
  for (std::uint64_t done = 0; count == 0 || done < count;) {
    std::this_thread::sleep_for(options.interval);  // layout: top has no runtime
    const auto current = input::mount_of_device(mount->device);
    if (!current || current->source != mount->source) return fail(path + " was unmounted");
    const bool had_page = !page.is_null();
    report = next_report(common, *mount, page);
    if (!had_page && !page.is_null()) continue;  // the first page only begins an interval
    if (common.json)
      out << report.dump() << '\n';
    else if (terminal && count == 0)
      out << screen_text(report);
    else
      out << (done > 0 ? "\n" : "") << report_text(report, SIZE_MAX);
    if (!out.flush()) return fail("cannot write to standard output");
    ++done;
  }
  return report.contains("error") ? fail(report.value("error", "")) : 0;
}

}  // namespace

Verb top_verb() {
  auto options = std::make_shared<TopOptions>();
  return {.name = "top",
          .help = "Show live operations, latency, lock waits, commits and I/O of a local mount",
          .options = {duration_option("-i,--interval", options->interval,
                                      "Time between reports (default: 1s)"),
                      count_option("-n,--count", options->count,
                                   "Number of reports; 0: until Ctrl-C (default: 0 on a terminal, "
                                   "1 in a pipe or with --json)")},
          .run_local = [options](const Common& common, std::ostream& out, std::ostream& err) {
            return top(common, *options, out, err);
          }};
}

}  // namespace etcfs::ctl
