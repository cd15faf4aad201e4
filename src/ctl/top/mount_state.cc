#include "ctl/top/mount_state.h"

#include <algorithm>
#include <filesystem>
#include <nlohmann/json.hpp>

#include "base/text.h"
#include "ctl/top/status_client.h"
#include "input/mounts.h"

namespace etcfs::ctl {

Result<std::string> mount_state(const std::string& device) {
  ETCFS_TRY(const std::string text, fetch_status(device));
  const auto page = nlohmann::json::parse(text, nullptr, /*allow_exceptions=*/false);
  return page.is_object() ? page.value("state", "unknown") : "unknown";
}

Result<std::uint64_t> discarded_files(const std::string& device) {
  ETCFS_TRY(const std::string text, fetch_status(device));
  const auto page = nlohmann::json::parse(text, nullptr, /*allow_exceptions=*/false);
  const nlohmann::json::json_pointer gauge("/gauges/discarded_files/");
  if (!page.contains(gauge) || !page.at(gauge).is_number_unsigned())
    return Err(Reason::kNotSupported, "the daemon does not report them");
  return page.at(gauge).get<std::uint64_t>();
}

void explain_failed_mount(std::span<char* const> arguments, std::ostream& err) {
  const auto mounts = input::mount_table();
  if (!mounts) return;
  for (const input::Mount& mount : *mounts) {
    const auto lies_on_it = [&mount](const char* argument) {
      std::error_code ignored;
      const std::string path = std::filesystem::absolute(argument, ignored).lexically_normal();
      return (path + '/').starts_with(mount.mountpoint + '/');
    };
    if (!mount.is_etcfs() || std::ranges::none_of(arguments, lies_on_it)) continue;
    const auto state = mount_state(mount.device);
    if (state && *state == "failed")
      err << "etcfsctl: the mount " << in_quotes(mount.mountpoint)
          << " has failed: " << kFailedMountCause << ". " << kFailedMountRemedy << '\n';
  }
}

}  // namespace etcfs::ctl
