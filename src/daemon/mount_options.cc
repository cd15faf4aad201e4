// The -o list: what mount(8), fstab and people put there.
#include <sys/mount.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <string>

#include "base/text.h"
#include "daemon/config.h"
#include "input/values.h"

namespace etcfs::daemon {
namespace {

struct Flag {
  std::string_view name;
  unsigned long set, clear;
};
constexpr std::array kFlags{
    Flag{"ro", MS_RDONLY, 0},
    Flag{"rw", 0, MS_RDONLY},
    Flag{"noatime", MS_NOATIME, MS_RELATIME | MS_STRICTATIME},
    Flag{"atime", MS_RELATIME, MS_NOATIME},
    Flag{"relatime", MS_RELATIME, MS_NOATIME | MS_STRICTATIME},
    Flag{"norelatime", 0, MS_RELATIME},
    Flag{"strictatime", MS_STRICTATIME, MS_NOATIME | MS_RELATIME},
    Flag{"nodiratime", MS_NODIRATIME, 0},
    Flag{"diratime", 0, MS_NODIRATIME},
    Flag{"nosuid", MS_NOSUID, 0},
    Flag{"suid", 0, MS_NOSUID},
    Flag{"nodev", MS_NODEV, 0},
    Flag{"dev", 0, MS_NODEV},
    Flag{"noexec", MS_NOEXEC, 0},
    Flag{"exec", 0, MS_NOEXEC},
    Flag{"dirsync", MS_DIRSYNC, 0},
    Flag{"nosymfollow", 256 /* MS_NOSYMFOLLOW */, 0},
    Flag{"symfollow", 0, 256},
    Flag{"nostrictatime", 0, MS_STRICTATIME},
    Flag{"lazytime", MS_LAZYTIME, 0},
    Flag{"nolazytime", 0, MS_LAZYTIME},
};

// For mount(8), systemd and people, or what is so anyway. ineffective_options() warns of the rest.
constexpr std::string_view kIgnored[]{"defaults",    "_netdev",
                                      "auto",        "noauto",
                                      "nofail",      "user",
                                      "nouser",      "users",
                                      "nousers",     "owner",
                                      "group",       "async",
                                      "allow_other", "default_permissions",
                                      "_rnetdev",    "noowner",
                                      "nogroup",     "acl",
                                      "user_xattr",  "seclabel",
                                      "silent",      "loud",
                                      "nomand",      "iversion",
                                      "noiversion",  "user_id=0",
                                      "group_id=0",  "subtype=etcfs"};
// On a remount, mount(8) also passes on what the mount table shows.
constexpr std::string_view kIgnoredPrefixes[]{
    "x-", "X-", "comment=", "blksize=", "helper=", "uhelper="};

bool is_ignored(std::string_view option) {
  for (std::string_view prefix : kIgnoredPrefixes)
    if (option.starts_with(prefix)) return true;
  for (std::string_view ignored : kIgnored)
    if (ignored == option) return true;
  return false;
}

// The name under which fixed_settings() lists what this option sets.
std::string setting_name(std::string_view name) {
  if (name == "username") return "user";
  if (name == "hard") return "soft";
  if (name == "nofuseblk") return "fuseblk";
  return input::negated_switch(name).value_or(std::string(name));
}

// Those that have a value and are no long option of the same name.
Result<void> apply_value(std::string_view name, const std::string& value, Config& c, bool& known) {
  known = true;
  if (name == "username") return c.user = value, Result<void>();  // mount(8) has "user" for itself
  if (name == "fsname") return c.source = value, Result<void>();
  if (name == "timeout") {  // of soft
    const auto timeout = input::parse_duration(value);
    if (!timeout || *timeout < 1s || *timeout > 86400s)
      return invalid("mount option timeout: " + in_quotes(value) +
                     " is not a duration between 1s and 86400s");
    return c.soft_timeout = *timeout, Result<void>();
  }
  if (name == "context" || name == "fscontext" || name == "defcontext" || name == "rootcontext") {
    if (value.empty() || std::count(value.begin(), value.end(), '"') % 2 != 0)
      return invalid("mount option " + std::string(name) + ": " + in_quotes(value) +
                     " is not an SELinux label");
    c.mount.selinux.push_back(std::string(name) + '=' + value);
    return {};
  }
  if (name == "readdirplus") {
    const std::string mode = lower_case(value);
    if (mode == "always")
      c.mount.readdirplus = fuse::ReaddirPlus::kAlways;
    else if (mode == "auto")
      c.mount.readdirplus = fuse::ReaddirPlus::kAuto;
    else if (mode == "never")
      c.mount.readdirplus = fuse::ReaddirPlus::kNever;
    else
      return invalid("readdirplus is always, auto or never");
    return {};
  }
  known = false;
  return {};
}

Result<void> apply_one(std::string_view option, Config& c, const LongOption& long_option) {
  const std::size_t equals = option.find('=');
  const bool has_value = equals != std::string_view::npos;
  const std::string_view name = option.substr(0, equals);
  if (is_ignored(option)) return {};
  if (option == "remount") return c.mount.remount = true, Result<void>();
  if (option == "noacl" || option == "nouser_xattr")
    return invalid("mount option " + in_quotes(option) +
                   " is not supported: the feature cannot be turned off");
  c.given.insert(setting_name(name));
  if (!has_value) {
    if (name == "sync") {
      c.mount.sync = true;
      c.mount.flags |= MS_SYNCHRONOUS;  // the kernel follows each write with an FSYNC
      return {};
    }
    if (name == "hard" || name == "soft") return c.is_soft = name == "soft", Result<void>();
    if (name == "fuseblk" || name == "nofuseblk")
      return c.mount.fuseblk = name == "fuseblk", Result<void>();
    if (name == "dirsync") c.mount.sync = true;
    for (const Flag& flag : kFlags) {
      if (flag.name != name) continue;
      c.mount.flags = (c.mount.flags & ~flag.clear) | flag.set;
      return {};
    }
  } else {
    bool known = false;
    Result<void> applied = apply_value(name, std::string(option.substr(equals + 1)), c, known);
    if (known) return applied;
  }
  return long_option(std::string(option));
}

}  // namespace

Result<void> apply_mount_options(std::string_view list, Config& config,
                                 const LongOption& long_option) {
  for (const std::string& option : input::split_list(list))
    ETCFS_CHECK(apply_one(option, config, long_option));
  return {};
}

bool MountOptions::relatime() const { return (flags & (MS_RELATIME | MS_STRICTATIME)) != 0; }

unsigned long MountOptions::kernel_flags() const {
  return (flags & ~static_cast<unsigned long>(MS_RELATIME | MS_STRICTATIME)) |
         (relatime() ? MS_RELATIME | MS_NODIRATIME : MS_NOATIME);
}

std::string MountOptions::kernel_data() const {
  return ::access("/sys/fs/selinux/enforce", F_OK) == 0 ? input::join_list(selinux) : "";
}

}  // namespace etcfs::daemon
