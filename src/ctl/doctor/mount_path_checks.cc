// Where the mounts are, and what they cover.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <filesystem>
#include <nlohmann/json.hpp>

#include "base/text.h"
#include "ctl/doctor/checks.h"
#include "ctl/top/status_client.h"
#include "input/monitor_socket.h"
#include "input/mounts.h"
#include "os/bare_mount_point.h"

namespace etcfs::ctl::doctor {
namespace {

bool mounts_filesystem(const std::string& device, const Common& common) {
  input::MountSettings settings = input::recorded_settings(device).value_or(input::MountSettings{});
  return settings["fs"] == common.fs_name &&
         std::ranges::any_of(common.endpoints, [&](const std::string& endpoint) {
           return settings["etcd"].find(endpoint) != std::string::npos;
         });
}

}  // namespace

Check check_mount_point(const std::string& path) {
  const auto mount = input::mount_of_path(path);
  if (!mount) return {"mount-point", Level::kSkipped, "cannot find the mount"};
  const auto bare = os::BareMountPoint::open(mount->mountpoint);
  const Result<std::string> name = bare ? bare->first_name() : bare.failure();
  if (!name) return {"mount-point", Level::kSkipped, name.message()};
  return verdict("mount-point", name->empty(), Level::kWarning,
                 name->empty() ? "no local files lie beneath the mount"
                               : "the mount hides local files, such as " + in_quotes(*name),
                 "A program may have written them while nothing was mounted. See "
                 "docs/runbooks/mounting.md#files-beneath-the-mount.");
}

// Such a mount may be in no mount table that doctor can see, so the daemons are found in /run.
void check_mount_paths(const Common& common, Checks& checks) {
  const auto directory = std::filesystem::path(input::monitor_socket_path("")).parent_path();
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory, error), end; file != end;
       file.increment(error)) {
    const std::string device = file->path().stem();
    if (file->path() != input::monitor_socket_path(device) || !mounts_filesystem(device, common))
      continue;
    const auto page = nlohmann::json::parse(fetch_status(device).value_or(""), nullptr,
                                            /*allow_exceptions=*/false);
    if (!page.is_object() || page.value("reachable", true) || page.value("state", "") == "stopping")
      continue;
    checks.push_back(
        {"mount-path", Level::kWarning,
         fmt::format("the daemon of {} has no path to its mount", page.value("node", device)),
         "Its programs can see a wrong size, or get SIGBUS, when another node resizes a file. Keep "
         "a directory of the mount visible in the daemon's namespace, or stop it and mount "
         "again."});
  }
}

}  // namespace etcfs::ctl::doctor
