// The command line of etcfs-csi.
#include <sys/utsname.h>

#include <CLI/CLI.hpp>
#include <filesystem>
#include <iostream>
#include <optional>

#include "base/exit.h"
#include "base/log.h"
#include "base/text.h"
#include "csi/server.h"
#include "input/values.h"

namespace etcfs::csi {
namespace {

const std::map<std::string, log::Level> kLevels = {{"debug", log::Level::kDebug},
                                                   {"info", log::Level::kInfo},
                                                   {"warn", log::Level::kWarn},
                                                   {"error", log::Level::kError}};

constexpr Nanos kDefaultTimeout = std::chrono::seconds(10), kLongestTimeout = std::chrono::hours(1);

struct Arguments {
  Settings settings;
  std::vector<std::string> topology;
  std::optional<std::string> timeout;
  std::string log_level = "info";
  bool probe = false;
};

void declare_options(CLI::App& app, Arguments& arguments) {
  Settings& settings = arguments.settings;
  const auto option = [&](const char* name, auto& value, const char* type, const char* help) {
    return app.add_option(name, value, help)->type_name(type);
  };
  app.set_version_flag("--version", "etcfs-csi " ETCFS_VERSION);
  option("--mountpoint", settings.mountpoint, "PATH", "Where EtcFS is mounted, now or later");
  option("--endpoint", settings.endpoint, "SOCKET", "Serve on this socket: PATH or unix://PATH");
  option("--kubelet-dir", settings.kubelet_dir, "PATH",
         "Register with the kubelet that uses this directory");
  option("--driver-name", settings.driver_name, "NAME", "The driver's name in Kubernetes")
      ->capture_default_str();
  option("--node-id", settings.node_id, "NAME", "This node's name (default: the host name)");
  option("--topology", arguments.topology, "KEY=VALUE",
         "A label of all nodes that mount the filesystem");
  option("--ready-file", settings.ready_file, "PATH",
         "Exists while the driver serves and is registered");
  option("--timeout", arguments.timeout, "DURATION",
         "How long a call waits for the filesystem (default: 10s, and 60min for a clone)");
  option("--log-level", arguments.log_level, "LEVEL", "debug, info, warn or error")
      ->capture_default_str();
  app.add_flag("--probe", arguments.probe, "Only check that a driver answers on the endpoint");
}

Failure usage_error(std::string message) { return {Code::kInvalidArgument, std::move(message)}; }

bool is_driver_name(const std::string& name) {
  const auto alphanumeric = [](unsigned char c) { return std::isalnum(c) != 0; };
  return !name.empty() && name.size() <= 63 && alphanumeric(name.front()) &&
         alphanumeric(name.back()) &&
         std::ranges::all_of(name, [&](char c) { return alphanumeric(c) || c == '-' || c == '.'; });
}

// Does not access the paths, because the filesystem may hang.
Status normalize_paths(Settings& settings) {
  for (const std::string_view scheme : {"unix://", "unix:"})
    if (settings.endpoint.starts_with(scheme)) settings.endpoint.erase(0, scheme.size());
  if (settings.endpoint.find("://") != std::string::npos)
    return usage_error("--endpoint must be a Unix socket");
  for (std::string* path :
       {&settings.mountpoint, &settings.endpoint, &settings.kubelet_dir, &settings.ready_file}) {
    if (path->empty()) continue;
    std::error_code error;
    const auto absolute = std::filesystem::absolute(*path + '/', error);
    if (error) return usage_error(in_quotes(*path) + ": " + error.message());
    *path = absolute.lexically_normal().parent_path();
  }
  return {};
}

Outcome<Settings> settings_from(const Arguments& arguments) {
  Settings settings = arguments.settings;
  CSI_CHECK(normalize_paths(settings));
  if (arguments.probe && settings.endpoint.empty()) return usage_error("--probe needs --endpoint");
  if (!arguments.probe && settings.mountpoint.empty())
    return usage_error("--mountpoint is required");
  if (settings.endpoint.empty() && settings.kubelet_dir.empty())
    return usage_error("--endpoint or --kubelet-dir is required");
  if (!is_driver_name(settings.driver_name))
    return usage_error("--driver-name must be a domain name of at most 63 characters");
  if (utsname host{}; settings.node_id.empty() && ::uname(&host) == 0)
    settings.node_id = host.nodename;
  if (settings.node_id.size() > 256) return usage_error("--node-id exceeds 256 bytes");
  if (!kLevels.contains(arguments.log_level))
    return usage_error("--log-level must be debug, info, warn or error");
  settings.timeout = kDefaultTimeout;
  settings.clone_timeout = kLongestTimeout;
  if (arguments.timeout)
    settings.timeout = settings.clone_timeout =
        input::parse_duration(*arguments.timeout).value_or(Nanos(0));
  if (settings.timeout <= Nanos(0) || settings.timeout > kLongestTimeout)
    return usage_error("--timeout must be a duration from 1ms to 60min");
  for (const std::string& segment : arguments.topology) {
    const std::size_t equals = segment.find('=');
    if (equals == 0 || equals == std::string::npos || equals + 1 == segment.size())
      return usage_error("--topology must be KEY=VALUE, not " + in_quotes(segment));
    settings.topology[segment.substr(0, equals)] = segment.substr(equals + 1);
  }
  return settings;
}

int report(const Failure& failure, int exit_status) {
  std::cerr << "etcfs-csi: " << escape_controls(failure.message) << '\n';
  return exit_status;
}

int run(int argc, char** argv) {
  CLI::App app("Serves directories of an EtcFS mount as Kubernetes volumes.", "etcfs-csi");
  Arguments arguments;
  declare_options(app, arguments);
  try {
    app.parse(argc, argv);
  } catch (const CLI::ParseError& error) {
    return error.get_exit_code() == 0 ? app.exit(error) : report(usage_error(error.what()), 2);
  }
  const auto settings = settings_from(arguments);
  if (!settings) return report(settings.error(), 2);
  log::set_level(kLevels.at(arguments.log_level));
  if (!arguments.probe) serve(*settings);
  const Status answered = probe(*settings);
  return answered ? 0 : report(answered.error(), 1);
}

}  // namespace
}  // namespace etcfs::csi

int main(int argc, char** argv) { etcfs::exit_without_handlers(etcfs::csi::run(argc, argv)); }
