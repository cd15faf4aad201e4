// CertificateGauge: publishes when the first certificate on the way to etcd expires. It reads the
// files and shakes hands anew, because an open connection outlives a renewal.
#pragma once

#include <future>
#include <optional>

#include "daemon/config.h"
#include "meta/etcd/etcd_kv.h"
#include "rt/periodic.h"

namespace etcfs::daemon {

class CertificateGauge {
 public:
  explicit CertificateGauge(const Config& config);
  ~CertificateGauge();

 private:
  void refresh();

  const meta::EtcdOptions options_;
  std::shared_future<std::optional<meta::CertificateExpiry>> reading_;
  std::optional<rt::Periodic> task_;
};

}  // namespace etcfs::daemon
