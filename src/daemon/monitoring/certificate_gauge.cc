#include "daemon/monitoring/certificate_gauge.h"

#include <filesystem>

#include "base/metrics.h"
#include "rt/worker.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kCertificateInterval = 600s, kHandshakeLimit = 3s;

// A pipe can be read only once, and the client has done that.
std::optional<meta::CertificateExpiry> read_expiry(const meta::EtcdOptions& options) {
  for (const std::string& path : {options.ca_file, options.cert_file, options.key_file})
    if (std::error_code ignored; !path.empty() && !std::filesystem::is_regular_file(path, ignored))
      return std::nullopt;
  return meta::first_expiry(options, kHandshakeLimit);
}

}  // namespace

CertificateGauge::CertificateGauge(const Config& config)
    : options_{.endpoints = config.endpoints,
               .ca_file = config.ca_file,
               .cert_file = config.cert_file,
               .key_file = config.key_file,
               .members_file = config.members_file} {
  if (!config.metrics.empty()) task_.emplace(kCertificateInterval, [this] { refresh(); });
}

// The thread must not use OpenSSL while the process exits.
CertificateGauge::~CertificateGauge() {
  if (reading_.valid()) reading_.wait_for(kHandshakeLimit);
}

void CertificateGauge::refresh() {
  reading_ = rt::Worker().submit([options = options_] { return read_expiry(options); });
  rt::await(reading_);
  if (const auto& first = reading_.get())
    metrics::set(metrics::GaugeSet::kCertificateExpiry,
                 {{.value = static_cast<double>(first->time.sec)}});
}

}  // namespace etcfs::daemon
