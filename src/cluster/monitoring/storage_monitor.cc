#include "cluster/monitoring/storage_monitor.h"

#include "base/metrics.h"
#include "cluster/monitoring/volume_gauges.h"
#include "volume/last_backup.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kStoragePollInterval = 10s, kBackupReadTimeout = 10s, kMaxSurveyAge = 60s;

}  // namespace

StorageMonitor::StorageMonitor(meta::Kv& kv, const meta::Keys& keys,
                               std::optional<std::size_t> listed_volumes)
    : kv_(kv),
      keys_(keys),
      listed_volumes_(listed_volumes),
      task_(kStoragePollInterval, [this] { refresh(); }) {
  if (listed_volumes) costly_files_.emplace(kv, keys);
}

StorageMonitor::~StorageMonitor() { withdraw_volume_gauges(); }

void StorageMonitor::refresh() {
  const auto newest = volume::last_backup(kv_, keys_, rt::now() + kBackupReadTimeout);
  if (newest) metrics::set(metrics::Gauge::kBackupLastCompleted, *newest);
  if (!listed_volumes_) return;
  if (newest && survey_.update()) {
    surveyed_ = rt::now();
    publish_volume_gauges(survey_.volumes(), *listed_volumes_);
  } else if (rt::now() - surveyed_ > kMaxSurveyAge) {
    withdraw_volume_gauges();
  }
}

}  // namespace etcfs::cluster
