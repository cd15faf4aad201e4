#include "daemon/options/long_options.h"

#include <fmt/ranges.h>
#include <sys/mount.h>

#include <algorithm>
#include <array>

#include "base/text.h"
#include "input/endpoint.h"
#include "input/values.h"
#include "meta/schema/keys.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kDay = std::chrono::hours(24);
constexpr std::array<std::string_view, 4> kLevels{"debug", "info", "warn", "error"};
constexpr std::array<std::string_view, 3> kLostLockActions{"kill", "eio", "report"};
constexpr std::array<std::string_view, 3> kLossActions{"refuse", "continue", "fail"};

std::string show_switch(bool on) { return on ? "true" : "false"; }
std::string show_duration(Nanos duration) {
  return fmt::format("{}s", std::chrono::duration<double>(duration).count());
}
std::string show_size(std::uint64_t bytes) {
  if (bytes == 0 || bytes % kMiB != 0) return std::to_string(bytes);
  return bytes % kGiB == 0 ? fmt::format("{}G", bytes / kGiB) : fmt::format("{}M", bytes / kMiB);
}

// `parse` returns an optional value; `expected` completes the message "'x' is not ...".
template <class T, class Parse, class Show>
OptionValue field(const char* type, T Config::*member, Parse parse, Show show,
                  const std::string& expected) {
  const auto set = [=](Config& config, const std::string& text) -> Result<void> {
    const auto value = parse(text);
    if (!value) return invalid(in_quotes(text) + " is not " + expected);
    config.*member = *value;
    return {};
  };
  return {type, set, [=](const Config& config) { return std::string(show(config.*member)); }};
}

OptionValue text(const char* type, std::string Config::*member,
                 bool (*valid)(const std::string&) = nullptr, const std::string& expected = {}) {
  const auto parse = [=](const std::string& value) {
    return valid == nullptr || valid(value) ? std::optional(value) : std::nullopt;
  };
  return field(type, member, parse, std::identity(), expected);
}

OptionValue on_off(bool Config::*member) {
  return field("", member, input::parse_switch, show_switch, "true or false");
}

OptionValue duration(Nanos Config::*member, Nanos least = 1ms, Nanos most = kDay) {
  const auto parse = [=](const std::string& value) {
    const auto parsed = input::parse_duration(value);
    return parsed && *parsed >= least && *parsed <= most ? parsed : std::nullopt;
  };
  return field("DURATION", member, parse, show_duration,
               "a duration between " + show_duration(least) + " and " + show_duration(most));
}

OptionValue size(std::uint64_t Config::*member) {
  const auto parse = [](const std::string& value) {
    const auto bytes = input::parse_size(value);
    return bytes && *bytes >= kMiB ? bytes : std::nullopt;
  };
  return field("SIZE", member, parse, show_size, "a size of at least 1M, such as 256M or 8G");
}

OptionValue rate(std::uint64_t Config::*member) {
  const auto parse = [](const std::string& value) {
    const auto bytes = input::parse_rate(value);
    return bytes && (*bytes == 0 || *bytes >= kMiB) ? bytes : std::nullopt;
  };
  return field("SIZE", member, parse, show_size, "0 or a size of at least 1M, such as 16M");
}

OptionValue count(std::size_t Config::*member) {
  const auto show = [](std::size_t n) { return std::to_string(n); };
  return field("COUNT", member, input::parse_count, show, "a whole number of 0 or more");
}

// The value is the position of the word.
template <class T, std::size_t N>
OptionValue choice(const char* type, T Config::*member,
                   const std::array<std::string_view, N>& words) {
  const auto parse = [&words](const std::string& value) -> std::optional<T> {
    const std::string word = lower_case(trimmed(value));
    const auto* found = std::find(words.begin(), words.end(), word == "warning" ? "warn" : word);
    if (found == words.end()) return std::nullopt;
    return static_cast<T>(found - words.begin());
  };
  const auto show = [&words](T value) { return words.at(static_cast<std::size_t>(value)); };
  return field(type, member, parse, show, fmt::format("one of {}", fmt::join(words, ", ")));
}

OptionValue endpoints() {
  const auto set = [](Config& config, const std::string& list) -> Result<void> {
    ETCFS_TRY(config.endpoints, input::parse_endpoints(list));
    return {};
  };
  return {"E[,E...]", set, [](const Config& config) { return input::join_list(config.endpoints); }};
}

OptionValue metrics_address() {
  const auto set = [](Config& config, const std::string& value) -> Result<void> {
    if (value.empty()) return {};
    ETCFS_TRY(const input::Endpoint address, input::parse_listen_address(value));
    config.metrics = address.authority();
    return {};
  };
  return {"[HOST:]PORT", set, [](const Config& config) { return config.metrics; }};
}

OptionValue ip_address(std::string Config::*member) {
  const auto parse = [](const std::string& value) {
    return trimmed(value).empty() ? std::optional(std::string()) : input::parse_ip_address(value);
  };
  return field("IP", member, parse, std::identity(),
               "an IP address that other nodes can connect to");
}

OptionValue port_range(input::PortRange Config::*member) {
  const auto show = [](const input::PortRange& ports) { return ports.text(); };
  return field("PORT[-PORT]", member, input::parse_port_range, show,
               "a port or a range of ports, such as 24400-24463");
}

bool is_fs_name(const std::string& name) { return meta::valid_fs_name(name); }
bool is_node_name(const std::string& name) { return name.empty() || meta::valid_node_name(name); }
bool is_fence_agent(const std::string& agent) {
  return agent == "none" || agent == "pr" || (agent.starts_with("command:") && agent != "command:");
}

std::vector<OptionSpec> membership_options() {
  constexpr const char* kName = "a name (1 to 63 letters, digits, '.', '_' or '-')";
  return {
      {"etcd", endpoints(), "etcd endpoints, host:port, separated by commas"},
      {"fs", text("NAME", &Config::fs_name, is_fs_name, kName),
       "Name of the filesystem, as given to etcfsctl mkfs"},
      {"device", text("PATH", &Config::device),
       "The shared block device (or an image file, for a single host)"},
      {"node", text("NAME", &Config::node, is_node_name, kName),
       "Name of this node, unique among the running ones (default: the host name)"},
      {"mountpoint", text("PATH", &Config::mountpoint), "Directory to mount on"},
      {"foreground", on_off(&Config::foreground),
       "Stay in the foreground and log to standard error"},
      {"ca", text("PATH", &Config::ca_file),
       "PEM file with the CA of etcd's certificate (means TLS)"},
      {"cert", text("PATH", &Config::cert_file), "PEM file with this client's certificate"},
      {"key", text("PATH", &Config::key_file), "PEM file with this client's key"},
      {"user", text("NAME", &Config::user), "etcd user"},
      {"password-file", text("PATH", &Config::password_file), "File with the etcd user's password"},
      {"members-file", text("PATH", &Config::members_file),
       "Follow changes of etcd's members, and keep their addresses in this file"},
      {"ttl", duration(&Config::ttl, 500ms, 600s), "Time after which a silent node is fenced"},
      {"start-timeout", duration(&Config::start_timeout),
       "Time to wait for the device, and for etcd, at the start"},
      {"etcd-quota", size(&Config::etcd_quota),
       "etcd's --quota-backend-bytes; at 80 % of it nothing new is created"},
      {"external-compaction", on_off(&Config::external_compaction),
       "Never compact etcd's history: etcd itself or another program does"},
      {"fence-agent",
       text("AGENT", &Config::fence_agent, is_fence_agent, "none, pr or command:PATH"),
       "What ends a dead node's access to the device: none, pr (persistent reservations), or "
       "command:PATH"},
      {"fence-timeout", duration(&Config::fence_timeout),
       "Time limit for one run of the fence agent"},
      {"longest-request", duration(&Config::longest_request),
       "Time limit for a device request: a node that waits longer lets itself be fenced. If you "
       "set "
       "it, files that this node overwrote in place stay locked only for this long after its "
       "death"},
      {"peer-channel", on_off(&Config::peer_channel),
       "Connect directly to other nodes, which speeds up shared work (the default)"},
      {"peer-address", ip_address(&Config::peer_address),
       "Address on which other nodes reach this one (default: the one from which it reaches etcd)"},
      {"peer-ports", port_range(&Config::peer_ports),
       "TCP ports for other nodes; this node listens on the first free one"},
  };
}

std::vector<OptionSpec> service_options() {
  return {
      {"dirty-bytes", size(&Config::dirty_bytes), "Limit on written data kept in memory"},
      {"cached-inodes", count(&Config::cached_inodes), "Limit on inodes kept in memory"},
      {"mover-rate", rate(&Config::mover_rate),
       "Bytes per second for background defragmentation and arena evacuation; 0: off"},
      {"metrics", metrics_address(),
       "Serve /metrics, /healthz and /readyz on PORT (loopback), :PORT (all addresses) or "
       "HOST:PORT"},
      {"metrics-volumes", count(&Config::metrics_volumes),
       "Limit on the volumes that get their own series in /metrics; the fullest and stalest do"},
      {"slow-threshold", duration(&Config::slow_threshold, 0s),
       "Log operations that take at least this long; 0: off"},
      {"power-saving", on_off(&Config::power_saving),
       "Let idle CPUs sleep even while requests follow each other closely (slower)"},
      {"localflocks", on_off(&Config::local_locks),
       "flock and fcntl locks exclude only processes of this host (faster)"},
      {"direct-rdwr", on_off(&Config::direct_rdwr),
       "O_RDWR descriptors bypass the page cache, so that nodes can read a file in parallel"},
      {"lost-locks", choice("ACTION", &Config::lost_locks, kLostLockActions),
       "For the holders of a lock that is lost in a fence: kill (the default), eio (their changes "
       "fail) or report (one error on the lock's descriptor)"},
      {"on-loss", choice("ACTION", &Config::on_loss, kLossActions),
       "After a loss in a fence: refuse the changes that may depend on it (the default), continue, "
       "or fail all calls until the next mount"},
      {"rejoin", on_off(&Config::rejoin),
       "Join again after a fence (the default); otherwise fail all calls until the next mount"},
      {"discard", on_off(&Config::discard), "Discard free space on the device, in units of 4 MiB"},
      {"scrub", on_off(&Config::scrub), "Take part in scrubbing (the default)"},
      {"scrub-interval", duration(&Config::scrub_interval, 0s, 366 * kDay),
       "Time between scrub passes; 0: only on request"},
      {"scrub-rate", count(&Config::scrub_rate), "Keys per second for a scrub; 0: unlimited"},
      {"scrub-data", on_off(&Config::scrub_data),
       "Also read all file data in every scheduled scrub"},
      {"scrub-data-interval", duration(&Config::scrub_data_interval, 0s, 366 * kDay),
       "Time between scheduled scrubs that verify the checksums of file data; 0: never"},
      {"scrub-data-rate", rate(&Config::scrub_data_rate),
       "Bytes per second for a scrub of file data; 0: unlimited"},
      {"handover-dir", text("PATH", &Config::handover_dir),
       "Take over the mount of another etcfs with this directory, and pass it to the next one"},
      {"handover-wait", duration(&Config::handover_wait, 0s),
       "With handover-dir: time to wait for the next etcfs after SIGTERM, before unmounting"},
      {"standby", on_off(&Config::standby),
       "With handover-dir: serve the mount only while no other etcfs does"},
      {"ready-file", text("PATH", &Config::ready_file),
       "With handover-dir or keep-mount: empty file to create when this process is ready"},
      {"log-level", choice("LEVEL", &Config::log_level, kLevels), "debug, info, warn or error"},
      {"log-file", text("PATH", &Config::log_file),
       "Log file (default: standard error in the foreground, else /var/log/etcfs-NODE.log)"},
  };
}

}  // namespace

const std::vector<OptionSpec>& long_options() {
  static const std::vector<OptionSpec> options = [] {
    std::vector<OptionSpec> all = membership_options();
    for (OptionSpec& option : service_options()) all.push_back(std::move(option));
    return all;
  }();
  return options;
}

const OptionSpec* find_long_option(std::string_view name) {
  for (const OptionSpec& option : long_options())
    if (option.name == name) return &option;
  return nullptr;
}

input::MountSettings fixed_settings(const Config& config) {
  const fuse::ReaddirPlus plus = config.mount.readdirplus;
  const char* const sometimes = plus == fuse::ReaddirPlus::kAuto ? "auto" : "never";
  input::MountSettings settings{
      {"fsname", config.source},
      {"fuseblk", show_switch(config.mount.fuseblk)},
      {"soft", show_switch(config.is_soft)},
      {"timeout", show_duration(config.soft_timeout)},
      {"sync", show_switch((config.mount.flags & MS_SYNCHRONOUS) != 0)},
      {"dirsync", show_switch((config.mount.flags & MS_DIRSYNC) != 0)},
      {"readdirplus", plus == fuse::ReaddirPlus::kAlways ? "always" : sometimes},
  };
  for (const OptionSpec& option : long_options()) settings[option.name] = option.value.get(config);
  return settings;
}

}  // namespace etcfs::daemon
