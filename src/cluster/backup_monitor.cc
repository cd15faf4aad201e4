#include "cluster/backup_monitor.h"

#include <algorithm>

#include "base/metrics.h"
#include "meta/schema/volumes.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kBackupPollInterval = 10s, kBackupReadTimeout = 10s;

// The gauge keeps its value while etcd does not answer.
void refresh(meta::Kv& kv, const std::string& prefix) {
  const auto reply =
      kv.range({prefix, meta::prefix_end(prefix)}, {}, rt::now() + kBackupReadTimeout);
  if (!reply) return;
  std::uint64_t newest = 0;
  for (const meta::KeyValue& stored : reply->kvs)
    newest = std::max(newest, meta::decode_number(stored.value).value_or(0));
  metrics::set(metrics::Gauge::kBackupLastCompleted, newest);
}

}  // namespace

BackupMonitor::BackupMonitor(meta::Kv& kv, const meta::Keys& keys)
    : task_(kBackupPollInterval, [&kv, prefix = keys.all("backup")] { refresh(kv, prefix); }) {}

}  // namespace etcfs::cluster
