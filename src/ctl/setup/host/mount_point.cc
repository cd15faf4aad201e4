// The steps that keep programs away from the mount point while nothing is mounted there.
#include <fcntl.h>
#include <fmt/format.h>

#include <filesystem>

#include "base/text.h"
#include "ctl/setup/host/steps.h"
#include "input/config_file.h"
#include "input/small_file.h"
#include "os/bare_mount_point.h"

namespace etcfs::ctl::setup {
namespace {

constexpr std::string_view kUnitHeader =
    "# 'etcfsctl cluster' writes this file. Put other settings into a drop-in.\n";

// RequiresMountsFor= requires only a mount unit that has a file. The service makes the mount, and
// systemd then finds this unit active. Its default dependencies would be those of a local disk.
constexpr std::string_view kMountUnit = R"([Unit]
Description=Mount of the EtcFS filesystem {fs}
Documentation=man:etcfs(8)
DefaultDependencies=no
Wants=etcfs-wait@{fs}.service
After=etcfs-wait@{fs}.service {service}
PartOf={service}
Conflicts=umount.target
Before=umount.target

[Mount]
What={service}
Where={where}
Type=etcfs
TimeoutSec=120
Environment=ETCFS_STOP_IF_BUSY=1
)";

std::string mount_unit_text(const Description& d, const std::string& mountpoint) {
  std::string where;
  for (const char c : mountpoint) where.append(c == '%' ? 2 : 1, c);
  return std::string(kUnitHeader) + fmt::format(kMountUnit, fmt::arg("fs", d.fs),
                                                fmt::arg("service", mount_service_of(d)),
                                                fmt::arg("where", where));
}

Result<std::string> mount_unit_file(const StepContext& c, const std::string& mountpoint) {
  ETCFS_TRY(const std::string name,
            c.programs.run({"systemd-escape", "--path", "--suffix=mount", mountpoint}, 30s));
  return "/etc/systemd/system/" + std::string(trimmed(name));
}

// The administrator may have changed it in the file. O_PATH sends no request to a mount there.
Result<std::string> make_mount_point(const Description& d) {
  ETCFS_TRY(const input::ConfigFile config, input::read_config_file(config_file_of(d)));
  const auto setting = config.settings.find("mountpoint");
  const std::string path =
      setting == config.settings.end() ? d.mountpoint : setting->second.values.back();
  const auto open = [&path] { return os::Fd(::open(path.c_str(), O_PATH | O_CLOEXEC)); };
  std::error_code error;
  if (open().get() < 0) std::filesystem::create_directories(path, error);
  const os::Fd point = open();
  if (point.get() < 0) return system_failure("the mount point " + path);
  std::string resolved = std::filesystem::read_symlink(os::path_of(point), error);
  if (error) return Err(Reason::kIo, "the mount point " + path + ": " + error.message());
  return resolved;
}

// Some root filesystems have no such flag, which must not keep a host from mounting.
void seal(const StepContext& c, const std::string& mountpoint) {
  const auto bare = os::BareMountPoint::open(mountpoint);
  const Result<void> sealed = bare ? bare->set_immutable(true) : bare.failure();
  if (!sealed)
    c.reply.notes.push_back("warning: cannot make the mount point immutable: " + sealed.message());
  if (const std::string name = bare ? bare->first_name().value_or("") : ""; !name.empty())
    c.reply.notes.push_back(
        fmt::format("warning: the mount hides local files in {}, such as {}; see "
                    "docs/runbooks/mounting.md#files-beneath-the-mount",
                    mountpoint, in_quotes(name)));
}

}  // namespace

Result<void> guard_mount_point(const StepContext& c) {
  ETCFS_TRY(const std::string mountpoint, make_mount_point(c.description()));
  if (mountpoint != c.installation.state().guarded) ETCFS_CHECK(release_mount_point(c));
  ETCFS_CHECK(c.installation.note_guarded(mountpoint));
  seal(c, mountpoint);
  ETCFS_TRY(const std::string file, mount_unit_file(c, mountpoint));
  const std::string text = mount_unit_text(c.description(), mountpoint);
  const std::string present = input::read_small_file(file).value_or("");
  if (file_exists(file) && !present.starts_with(kUnitHeader)) {
    c.reply.notes.push_back("warning: " + file + " was not written by this command, and stays");
    return {};
  }
  if (present != text) ETCFS_CHECK(input::write_small_file(file, text, 0644));
  // An interrupted run may have written the file.
  const auto loaded = c.installation.systemctl(
      {"show", "--value", "-pFragmentPath", "--", std::filesystem::path(file).filename()});
  if (present != text || trimmed(loaded.value_or("")) != file)
    ETCFS_CHECK(c.installation.systemctl({"daemon-reload"}));
  return {};
}

Result<void> release_mount_point(const StepContext& c) {
  const std::string mountpoint = c.installation.state().guarded;
  if (mountpoint.empty()) return {};
  ETCFS_TRY(const std::string file, mount_unit_file(c, mountpoint));
  if (input::read_small_file(file).value_or("").starts_with(kUnitHeader) &&
      ::unlink(file.c_str()) != 0)
    return system_failure(file);
  ETCFS_CHECK(c.installation.systemctl({"daemon-reload"}));
  if (const auto bare = os::BareMountPoint::open(mountpoint))
    if (const Result<void> cleared = bare->set_immutable(false); !cleared)
      c.reply.notes.push_back("warning: cannot clear the flag 'immutable': " + cleared.message());
  return c.installation.note_guarded({});
}

}  // namespace etcfs::ctl::setup
