// Keeps the gauges of backups, volumes and snapshots current. While etcd does not answer, that of
// the backups keeps its value. The others soon disappear, so that only current figures raise
// alerts.
#pragma once

#include <optional>

#include "cluster/monitoring/costly_file_gauges.h"
#include "cluster/monitoring/volume_survey.h"
#include "rt/periodic.h"

namespace etcfs::cluster {

class StorageMonitor {
 public:
  // At most `listed_volumes` get series of their own. Without it, only the backups are read.
  StorageMonitor(meta::Kv& kv, const meta::Keys& keys, std::optional<std::size_t> listed_volumes);
  ~StorageMonitor();

 private:
  void refresh();

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const std::optional<std::size_t> listed_volumes_;
  VolumeSurvey survey_{kv_, keys_};
  Time surveyed_ = rt::now();
  std::optional<CostlyFileGauges> costly_files_;
  rt::Periodic task_;
};

}  // namespace etcfs::cluster
