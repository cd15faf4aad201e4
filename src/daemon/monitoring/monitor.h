// The monitoring pages and the slow-operation log of a mount (docs/monitoring.md). Every page is
// built from memory, so it is available in each state of the node.
#pragma once

#include <functional>
#include <string>

#include "daemon/config.h"
#include "daemon/environment/mount_watch.h"
#include "daemon/metrics_endpoint.h"
#include "daemon/monitoring/certificate_gauge.h"
#include "fuse/tracking/request_tracker.h"
#include "rt/periodic.h"

namespace etcfs::daemon {

class Node;

class Monitor {
 public:
  enum class Phase { kStarting, kServing, kFenced, kFailed, kStopping };
  struct Subject {
    Phase phase = Phase::kStarting;
    Node* node = nullptr;  // fully started in kServing; otherwise it may be null
    std::size_t running_handlers = 0;
  };

  // `config` and `mount` outlive the monitor. `subject` must not block.
  Monitor(rt::Runtime& runtime, const Config& config, const MountWatch& mount,
          std::function<Subject()> subject);

  // Serves /metrics, /healthz and /readyz.
  Result<void> listen(const std::string& address) { return network_.listen(address); }
  // Serves these and /status on the Unix socket of the mount MAJOR:MINOR. Logs a failure.
  void listen_locally(const std::string& device);

  fuse::RequestTracker& tracker() { return tracker_; }

 private:
  std::string_view refresh();  // updates the gauges and returns the node's state
  std::string path_of(Ino ino) const;
  MetricsEndpoint::Page page(std::string_view path);
  MetricsEndpoint::Page status_page();

  const Config& config_;
  const MountWatch& mount_;
  const std::function<Subject()> subject_;
  const Time started_;
  fuse::RequestTracker tracker_;
  MetricsEndpoint network_, local_;
  rt::Periodic stuck_check_;
  CertificateGauge certificates_;
};

}  // namespace etcfs::daemon
