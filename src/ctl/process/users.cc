#include "ctl/process/users.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <functional>

#include "input/mounts.h"

namespace etcfs::ctl {
namespace {

using IsUsedFile = std::function<bool(const struct statx&)>;

std::string find_users(const IsUsedFile& matches, std::string_view except = {}) {
  // The cached attributes suffice, and a mount that hangs must not be asked.
  const auto leads_there = [&matches](const std::filesystem::path& link) {
    struct statx file {};
    return ::statx(AT_FDCWD, link.c_str(), AT_STATX_DONT_SYNC, STATX_TYPE | STATX_INO, &file) ==
               0 &&
           matches(file);
  };
  std::string users;
  std::error_code error;
  for (std::filesystem::directory_iterator process("/proc", error), end; process != end;
       process.increment(error)) {
    const std::string pid = process->path().filename();
    if (pid.find_first_not_of("0123456789") != pid.npos || pid == std::to_string(::getpid()))
      continue;
    std::filesystem::directory_iterator file(process->path() / "fd", error);
    while (file != end && !leads_there(file->path())) file.increment(error);
    if (file == end && !leads_there(process->path() / "cwd")) continue;
    std::string name;
    std::getline(std::ifstream(process->path() / "comm"), name);
    if (except.empty() || name != except)
      users += fmt::format("{}{}, pid {}", users.empty() ? " (" : "; ", name, pid);
  }
  return users.empty() ? users : users + ')';
}

}  // namespace

std::string users_of(const std::string& device) {
  struct stat wanted {};
  if (::stat(device.c_str(), &wanted) != 0) return {};
  return find_users([&wanted](const struct statx& file) {
    if (S_ISBLK(wanted.st_mode))
      return S_ISBLK(file.stx_mode) &&
             makedev(file.stx_rdev_major, file.stx_rdev_minor) == wanted.st_rdev;
    return makedev(file.stx_dev_major, file.stx_dev_minor) == wanted.st_dev &&
           file.stx_ino == wanted.st_ino;
  });
}

std::string users_of_mount(const std::string& mountpoint) {
  const auto mount = input::mount_of_path(mountpoint);
  if (!mount) return {};
  return find_users(
      [&mount](const struct statx& file) {
        return input::device_name(file.stx_dev_major, file.stx_dev_minor) == mount->device;
      },
      "etcfs");
}

}  // namespace etcfs::ctl
