#include "ctl/setup/host/installation.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <grp.h>

#include <filesystem>

#include "base/text.h"
#include "ctl/setup/authority.h"
#include "input/small_file.h"
#include "input/values.h"

namespace etcfs::ctl::setup {
namespace {

const std::string kStateFile = "/etc/etcfs/cluster/host.json";
const std::string kEtcdctlSettings = "/etc/etcfs/cluster/etcdctl.env";  // for etcfs-etcdctl
const std::string kMaintenanceTimer = "etcfs-cluster.timer";
constexpr Nanos kUnitLimit = 3600s;  // systemd has shorter limits of its own

Result<void> write_if_changed(const std::string& path, const std::string& text) {
  if (input::read_small_file(path).value_or("") == text) return {};
  return input::write_small_file(path, text, 0644);
}

Result<void> write_credentials(const Credentials& credentials) {
  const group* const account = ::getgrnam(kEtcdAccount.c_str());
  if (!account) return invalid("the group " + kEtcdAccount + " is missing; install that package");
  const gid_t readers = account->gr_gid;
  ETCFS_CHECK(write_if_changed(kCaFile, credentials.ca));
  ETCFS_CHECK(write_if_changed(kMemberCaFile, credentials.ca));
  ETCFS_CHECK(input::write_small_file(kMemberFile, credentials.member, 0640, readers));
  return input::write_small_file(kClientFile, credentials.client, 0600);
}

}  // namespace

std::string config_file_of(const Description& d) { return "/etc/etcfs/" + d.fs + ".toml"; }
std::string members_file_of(const Description& d) { return "/var/lib/etcfs/" + d.fs + ".members"; }
std::string mount_service_of(const Description& d) { return "etcfs@" + d.fs + ".service"; }

Result<void> write_revocations(const Description& d) {
  ETCFS_TRY(const std::string list, revocation_list(d.barred()));
  return input::write_small_file(kRevocationFile, list, 0644);
}

bool file_exists(const std::string& path) { return ::access(path.c_str(), F_OK) == 0; }

Result<void> sync_filesystem_of(const std::string& path) {
  const block::Fd file(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (file.get() < 0 || ::syncfs(file.get()) != 0) return system_failure("cannot sync " + path);
  return {};
}

Result<void> Installation::load(bool locked) {
  locked_ = locked;
  state_ = {};
  if (!file_exists(kStateFile)) return {};
  ETCFS_TRY(const std::string text, input::read_small_file(kStateFile));
  ETCFS_TRY(state_, decode<Installed>(text).context(kStateFile));
  return state_.description.validate().context(kStateFile);
}

Result<void> Installation::save(Installed state) {
  if (locked_) ETCFS_CHECK(input::write_small_file(kStateFile, encode(state) + '\n', 0644));
  state_ = std::move(state);
  return {};
}

Result<Host> Installation::host() const {
  if (!exists()) return invalid("this host belongs to no cluster");
  const Host* const own = description().find(state_.host);
  if (!own) return invalid("the cluster has removed this host; run 'etcfsctl cluster leave' on it");
  return *own;
}

Result<void> Installation::install(const Request& request) {
  if (!request.description.find(request.host)) return invalid("the request names no host");
  if (exists() && (state_.host != request.host || description().id != request.description.id))
    return invalid("this host is set up already; see 'etcfsctl cluster leave'");
  ETCFS_CHECK(write_credentials(request.credentials));
  if (!exists()) ETCFS_CHECK(save({.host = request.host, .description = request.description}));
  return {};
}

Result<void> Installation::adopt(const Description& newer) {
  if (!exists() || newer.id != description().id || !newer.is_newer_than(description())) return {};
  if (locked_ && newer.barred() != description().barred()) ETCFS_CHECK(write_revocations(newer));
  Installed state = state_;
  state.description = newer;
  return save(std::move(state));
}

Result<void> Installation::note_started(const std::string& data_directory) {
  Installed state = state_;
  state.started = data_directory;
  return state_.started == data_directory ? Result<void>() : save(std::move(state));
}

Result<void> Installation::note_guarded(const std::string& mountpoint) {
  Installed state = state_;
  state.guarded = mountpoint;
  return state_.guarded == mountpoint ? Result<void>() : save(std::move(state));
}

Result<void> Installation::follow_description() {
  const std::string endpoints = input::join_list(description().endpoints());
  ETCFS_CHECK(write_if_changed(
      kEtcdctlSettings,
      fmt::format(
          "ETCDCTL_ENDPOINTS='{0}'\nETCDCTL_CACERT={1}\nETCDCTL_CERT={2}\nETCDCTL_KEY={2}\n",
          endpoints, kCaFile, kClientFile)));
  // The other lines of this file belong to the administrator.
  const std::string path = config_file_of(description());
  std::string config = input::read_small_file(path).value_or("");
  if (const std::size_t at = config.find("\netcd = \""); at != config.npos) {
    config.replace(at, config.find('\n', at + 1) - at, "\netcd = \"" + endpoints + '"');
    ETCFS_CHECK(write_if_changed(path, config));
  }
  if (!systemctl({"is-active", kMaintenanceTimer})) {
    ETCFS_CHECK(enable(kMaintenanceTimer));
    ETCFS_CHECK(systemctl({"start", kMaintenanceTimer}));
  }
  return assign_backup();
}

Result<std::string> Installation::backup_unit() const {
  ETCFS_TRY(const std::string instance,
            programs_.run({"systemd-escape", "--path", description().mountpoint}, kUnitLimit));
  return "etcfs-backup@" + std::string(trimmed(instance));
}

// It acts only when the duty moves, so that an administrator can disable the timer.
Result<void> Installation::assign_backup() {
  const Host* const own = description().find(state_.host);
  const bool duty = own && own->stage == Stage::kActive && own->name == description().backup_host();
  if (duty == state_.backs_up || description().unchecked) return {};
  ETCFS_TRY(const std::string unit, backup_unit());
  if (duty) {
    ETCFS_CHECK(enable(unit + ".timer"));
    ETCFS_CHECK(systemctl({"start", unit + ".timer"}));
    // The previous host's files may be gone. Only a new filesystem's backup is sure to be quick.
    Arguments start{"start", unit + ".service"};
    if (!description().removed.empty()) start.emplace_back("--no-block");
    if (!systemctl(start))
      return Err(Reason::kIo, "the first backup has failed: " + last_message_of(unit + ".service"));
  } else {
    ETCFS_CHECK(disable_and_stop(unit + ".timer"));
  }
  Installed state = state_;
  state.backs_up = duty;
  return save(std::move(state));
}

Result<void> Installation::uninstall() {
  if (!exists()) return {};
  ETCFS_TRY(const std::string backup, backup_unit());
  for (const std::string& unit : {kMaintenanceTimer, backup + ".timer", kMemberUnit})
    ETCFS_CHECK(disable_and_stop(unit));
  for (const std::string& path :
       {config_file_of(description()), members_file_of(description()), kMemberSettings, kMemberFile,
        kMemberCaFile, kRevocationFile, kClientFile, kCaFile, kEtcdctlSettings, kStateFile})
    if (::unlink(path.c_str()) != 0 && errno != ENOENT) return system_failure(path);
  state_ = {};
  return sync_filesystem_of("/etc/etcfs");
}

Result<std::string> Installation::systemctl(Arguments arguments) const {
  arguments.insert(arguments.begin(), "systemctl");
  return programs_.run(arguments, kUnitLimit);
}

Result<void> Installation::enable(const std::string& unit) const {
  if (systemctl({"is-enabled", unit})) return {};
  ETCFS_CHECK(systemctl({"enable", unit}));
  return sync_filesystem_of("/etc/systemd/system");
}

Result<void> Installation::disable_and_stop(const std::string& unit) const {
  if (systemctl({"is-enabled", unit})) {
    ETCFS_CHECK(systemctl({"disable", unit}));
    ETCFS_CHECK(sync_filesystem_of("/etc/systemd/system"));
  }
  ETCFS_CHECK(systemctl({"stop", unit}));
  return {};
}

// Unlike --unit, the match leaves out what systemd says about the unit.
std::string Installation::last_message_of(const std::string& unit) const {
  const Arguments journal{"journalctl", "--quiet", "--output=cat", "--lines=1",
                          "_SYSTEMD_UNIT=" + unit};
  const std::string line = last_line(programs_.run(journal, 30s).value_or(""));
  return fmt::format("{}{}see 'journalctl -u {}'", line, line.empty() ? "" : "; ", unit);
}

}  // namespace etcfs::ctl::setup
