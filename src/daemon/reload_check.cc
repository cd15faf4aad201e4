// A reload reads the configuration file again and then kills the serving process. The new program
// therefore first proves that its settings lead to the filesystem that is mounted.
#include <utility>

#include "daemon/serve_impl.h"
#include "input/mounts.h"

namespace etcfs::daemon {

Result<void> Daemon::check_settings(const std::string& uuid) {
  for (const auto step : {&Daemon::open_device, &Daemon::connect, &Daemon::load_super})
    ETCFS_CHECK((this->*step)());
  if (!run_name_.starts_with(uuid))
    return invalid("the settings name another filesystem than the mounted one");
  const auto mounted = input::read_mount_settings(config_.mountpoint);
  if (mounted && mounted->contains("cluster-id") && mounted->at("cluster-id") != "0" &&
      mounted->at("cluster-id") != std::to_string(handover_.cluster_id()))
    return invalid("the settings name another etcd cluster than that of the mount");
  ETCFS_CHECK(fence_agent(config_, *kv_, *device_, Occasion::kReloadCheck));
  return {};
}

Result<void> check_reload(Config config, const std::string& uuid) {
  config.start_timeout = 5s;  // the supervisor waits for this check
  config.make_paths_absolute();
  Result<void> why;
  rt::Runtime runtime;
  rt::Group group(runtime, "reload check");
  group.spawn([&] {
    Startup startup;
    why = Daemon(runtime, std::move(config), startup, {}).check_settings(uuid);
    runtime.stop();
  });
  runtime.run();
  return why;
}

}  // namespace etcfs::daemon
