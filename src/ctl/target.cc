#include "ctl/target.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>

#include "base/text.h"
#include "input/advice.h"
#include "input/config_file.h"
#include "input/endpoint.h"
#include "input/members_file.h"
#include "input/mounts.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

// As in the daemon, NAME=VALUE in the key `options` overrides the key NAME.
void expand_mount_options(input::Settings& settings) {
  const input::Setting list = settings["options"];
  for (const std::string& option : input::split_list(input::join_list(list.values))) {
    const std::size_t equals = option.find('=');
    if (equals == std::string::npos) continue;
    const std::string name = option.substr(0, equals);
    settings[name == "username" ? "user" : name] = {{option.substr(equals + 1)}, list.origin};
  }
}

// Sets what the command line has left open.
Result<void> fill(Target& target, const std::string& name, const std::string& value) {
  Common& common = target.common;
  common.settings[name] = value;
  if (name == "etcd" && common.endpoints.empty()) {
    ETCFS_TRY(common.endpoints, input::parse_endpoints(value));
  }
  if (name == "fs" && common.fs_name.empty()) {
    if (!meta::valid_fs_name(value)) return invalid(in_quotes(value) + " is not a filesystem name");
    common.fs_name = value;
  }
  if (name == "ttl") {
    target.ttl = input::parse_duration(value);
    if (!target.ttl || *target.ttl < 500ms || *target.ttl > 600s)
      return invalid(in_quotes(value) + " is not a duration between 0.5s and 600s");
    common.ttl = std::max(common.ttl, *target.ttl);
  }
  if (name == "password-file" && common.user.find(':') != std::string::npos) return {};
  for (const auto& [key, field] : {std::pair{"ca", &common.ca_file},
                                   {"cert", &common.cert_file},
                                   {"key", &common.key_file},
                                   {"user", &common.user},
                                   {"password-file", &common.password_file}})
    if (name == key && field->empty()) *field = value;
  return {};
}

bool share_an_endpoint(const std::vector<std::string>& some,
                       const std::vector<std::string>& others) {
  for (const std::string& one : some)
    for (const std::string& other : others)
      if (const auto a = input::parse_endpoint(one), b = input::parse_endpoint(other);
          a && b && a->authority() == b->authority())
        return true;
  return false;
}

}  // namespace

Result<Target> find_target(const Common& given, const std::string& path,
                           const std::string& config_file) {
  Target target{given};
  target.common.mountpoint = path;
  target.common.given_options =
      input::connection_options(given) + input::option_text("--config", config_file);
  input::Settings settings;
  if (!path.empty() && !config_file.empty())
    return invalid("give either a mount point or --config, not both");
  if (!path.empty()) {
    const auto recorded = input::read_mount_settings(path);
    std::error_code ignored;
    if (!recorded && !input::mount_of_path(path) && std::filesystem::is_regular_file(path, ignored))
      return invalid(recorded.message() + "; a configuration file needs --config");
    if (!recorded) return recorded.failure();
    for (const auto& [name, value] : *recorded) settings[name] = {{value}, path};
    const std::string mounted = input::join_list(settings["fs"].values);
    if (!given.fs_name.empty() && given.fs_name != mounted)
      return invalid(path + " is on filesystem " + in_quotes(mounted) + ", but --fs names " +
                     in_quotes(given.fs_name));
  } else if (!config_file.empty()) {
    ETCFS_TRY(const auto file, input::read_config_file(config_file));
    settings = file.settings;
    target.warnings = file.warnings;
    expand_mount_options(settings);
  }
  for (const auto& [name, setting] : settings)
    ETCFS_CHECK(fill(target, name, input::join_list(setting.values)).context(setting.origin));
  if (given.endpoints.empty())
    target.common.endpoints =
        input::with_known_members(target.common.endpoints, target.common.setting("members-file"));
  const char* const environment = std::getenv("ETCFS_ETCD");
  if (target.common.endpoints.empty() && environment != nullptr)
    target.common.endpoints = input::split_list(environment);
  return target;
}

std::pair<std::string, std::string> split_at_mount(const std::string& path) {
  std::error_code ignored;
  const std::string full =
      std::filesystem::absolute(path, ignored).lexically_normal().string() + '/';
  for (auto slash = full.find('/', 1); slash != std::string::npos;
       slash = full.find('/', slash + 1))
    if (input::mount_of_path(full.substr(0, slash)))
      return {full.substr(0, slash), full.substr(slash, full.size() - slash - 1)};
  return {"", path};
}

std::optional<Ino> inode_on_mount(const Common& common, const std::string& path) {
  const auto mount = find_target({.fs_name = common.fs_name}, path, {});
  struct stat status {};
  if (!mount || !share_an_endpoint(mount->common.endpoints, common.endpoints) ||
      ::stat(path.c_str(), &status) != 0)
    return std::nullopt;
  const bool can_sync = S_ISREG(status.st_mode) || S_ISDIR(status.st_mode);
  const int fd = can_sync ? ::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC) : -1;
  if (fd >= 0) {
    (void)::fsync(fd);  // after a failure the command shows what etcd has
    ::close(fd);
  }
  return Ino(status.st_ino);
}

}  // namespace etcfs::ctl
