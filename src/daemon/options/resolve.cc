#include "daemon/options/resolve.h"

#include <cstdint>

#include "base/text.h"
#include "daemon/host.h"
#include "daemon/options/ineffective.h"
#include "daemon/options/long_options.h"
#include "input/values.h"
#include "meta/schema/keys.h"

namespace etcfs::daemon {
namespace {

// Stores NAME or NAME=VALUE from the -o list `list` as the long option of that name.
Result<void> add_long_option(const std::string& option, const input::Setting& list,
                             input::Settings& settings) {
  const std::size_t equals = option.find('=');
  const bool has_value = equals != std::string::npos;
  const auto negated = input::negated_switch(option);
  const std::string name = negated.value_or(option.substr(0, equals));
  const std::string subject = "mount option " + in_quotes(option);
  const OptionSpec* const spec = find_long_option(name);
  if (name == "user") return invalid("unknown " + subject + " (the etcd user is username=NAME)");
  if (spec == nullptr || name == "etcd" || name == "fs" || name == "mountpoint" ||
      name == "foreground")
    return invalid("unknown " + subject);
  if (spec->is_switch() == has_value)
    return invalid(subject + (has_value ? " takes no value" : " needs a value"));
  const std::string on = negated ? "false" : "true";
  settings[name] = {{has_value ? option.substr(equals + 1) : on},
                    (list.from_file ? list.origin + ": " : "mount option ") + name,
                    list.from_file};
  return {};
}

Result<void> expand_mount_options(input::Settings& settings, Config& config) {
  const input::Setting list = settings["options"];
  const Result<void> applied = apply_mount_options(
      input::join_list(list.values), config,
      [&](const std::string& option) { return add_long_option(option, list, settings); });
  if (!config.user.empty()) settings.erase("user");  // username= overrides it
  return list.from_file ? applied.context(list.origin) : applied;
}

Result<void> expand_source(const std::string& text, input::Settings& settings, Config& config) {
  if (text.starts_with('/'))
    return invalid("the source is host:port[,host:port...]/NAME, not the path " + in_quotes(text) +
                   "; name the device with -o device=PATH");
  const auto source = parse_mount_source(text);
  if (!source)
    return invalid(in_quotes(text) +
                   " is no source; it has the form host:port[,host:port...]/NAME");
  settings["etcd"] = {source->endpoints, "source"};
  settings["fs"] = {{source->fs_name}, "source"};
  if (config.source.empty()) config.source = text;
  return {};
}

// Version 0.1.0 read a negative count as "no limit" and an empty one as 0. Files keep that meaning.
void keep_legacy_count(input::Settings& settings, std::vector<std::string>& warnings) {
  const auto found = settings.find("cached-inodes");
  if (found == settings.end() || !found->second.from_file) return;
  std::string& value = found->second.values.front();
  const bool negative = value.starts_with('-') && input::parse_count(value.substr(1));
  if (!negative && !value.empty()) return;
  warnings.push_back(found->second.origin + ": " + in_quotes(value) +
                     " is not a valid count; it is read as " + (negative ? "no limit" : "0"));
  value = std::to_string(negative ? SIZE_MAX : 0);
}

// A template with an unset variable writes such a value, which must not turn anything on. Version
// 0.1.0 did so, and a unit that relies on that for `foreground` would no longer start.
void ignore_empty_switches(input::Settings& settings, std::vector<std::string>& warnings) {
  for (auto next = settings.begin(); next != settings.end();) {
    const auto entry = next++;
    auto& [name, setting] = *entry;
    const OptionSpec* const spec = find_long_option(name);
    if (!spec || !spec->is_switch() || !trimmed(input::join_list(setting.values)).empty()) continue;
    const bool legacy = name == "foreground";
    warnings.push_back(setting.origin + ": the value is empty; " +
                       (legacy ? "it is read as true" : "the default is used"));
    if (legacy)
      setting.values = {"true"};
    else
      settings.erase(entry);
  }
}

Result<void> set_long_options(const input::Settings& settings, Resolution& out) {
  for (const auto& [name, setting] : settings) {
    const OptionSpec* const spec = find_long_option(name);
    if (spec == nullptr) continue;  // the -o list
    const std::string value = input::join_list(setting.values);
    const Result<void> set = setting.values.size() > 1 && name != "etcd"
                                 ? invalid("takes one value but has several: " + in_quotes(value))
                                 : spec->value.set(out.config, value);
    if (set) continue;
    out.bad_address = name == "etcd" || name == "metrics";
    return set.context(setting.origin);
  }
  return {};
}

Result<void> complete(Config& config) {
  constexpr std::size_t kMaxNodeName = 63;
  if (config.endpoints.empty())
    return invalid("--etcd is missing: where does etcd listen (host:port)?");
  if (config.fs_name.empty()) return invalid("--fs is missing: which filesystem is to be mounted?");
  if (config.device.empty())
    return invalid(std::string(config.helper ? "option device=PATH" : "--device") +
                   " is missing: which block device holds the data?");
  if (!config.handover_dir.empty() && !config.foreground)
    return invalid("--handover-dir needs --foreground");
  if (!config.ready_file.empty() && config.handover_dir.empty())
    return invalid("--ready-file needs --handover-dir");
  if (config.standby && config.handover_dir.empty())
    return invalid("--standby needs --handover-dir");
  if (config.node.empty()) config.node = host_name().substr(0, kMaxNodeName);
  if (!meta::valid_node_name(config.node))
    return invalid("the host name " + in_quotes(config.node) +
                   " is not a valid node name: give --node");
  if (config.source.empty()) config.source = "etcfs#" + config.fs_name;
  return {};
}

}  // namespace

Resolution resolve_settings(input::Settings settings, const std::string& source) {
  Resolution out;
  Config& config = out.config;
  config.helper = !source.empty();
  out.valid = expand_mount_options(settings, config);
  const bool new_mount = !config.mount.remount;  // a remount needs only the mount point
  if (out.valid && new_mount && config.helper) out.valid = expand_source(source, settings, config);
  keep_legacy_count(settings, out.warnings);
  ignore_empty_switches(settings, out.warnings);
  if (out.valid) out.valid = set_long_options(settings, out);
  if (out.valid && new_mount) out.valid = complete(config);
  if (out.valid && config.mountpoint.empty())
    out.valid = invalid("the directory to mount on is missing");
  for (const auto& [name, setting] : settings)
    if (name != "mountpoint" && name != "foreground") config.given.insert(name);
  if (!out.valid) return out;
  const auto unused = ineffective_options(config, input::join_list(settings["options"].values));
  out.warnings.insert(out.warnings.end(), unused.begin(), unused.end());
  return out;
}

bool is_mount_option_list(const std::string& text) {
  input::Settings settings;
  settings["options"].values = {text};
  Config scratch;
  return expand_mount_options(settings, scratch).has_value();
}

}  // namespace etcfs::daemon
