#include "meta/etcd/metrics_page.h"

#include <algorithm>
#include <charconv>
#include <mutex>
#include <system_error>
#include <thread>

#include "base/blocked_signals.h"

namespace etcfs::meta::etcd {
namespace {

constexpr Nanos kMetricsTimeout = 2s, kMetricsPoll = 5ms;
constexpr double kLargestGauge = 1e15;

// The rest of the first complete line that begins with `start`.
std::string_view rest_of_line(std::string_view page, const std::string& start) {
  const std::size_t at = page.find('\n' + start);
  if (at == std::string_view::npos) return {};
  page.remove_prefix(at + 1 + start.size());
  const std::size_t end = page.find('\n');
  return end == std::string_view::npos ? std::string_view() : page.substr(0, end);
}

Result<std::int64_t> gauge_of(std::string_view page, const std::string& name) {
  const std::string_view text = rest_of_line(page, name + ' ');
  double value = 0;
  if (std::from_chars(text.data(), text.data() + text.size(), value).ec == std::errc() &&
      value > -kLargestGauge && value < kLargestGauge)
    return static_cast<std::int64_t>(value);
  return Reason::kNotSupported;
}

}  // namespace

Result<Kv::Status> parse_metrics(std::string_view response) {
  Kv::Status status;
  ETCFS_TRY(status.db_bytes, gauge_of(response, "etcd_mvcc_db_total_size_in_bytes"));
  ETCFS_TRY(status.db_used_bytes, gauge_of(response, "etcd_mvcc_db_total_size_in_use_in_bytes"));
  ETCFS_TRY(status.quota_bytes, gauge_of(response, "etcd_server_quota_backend_bytes"));
  if (status.db_bytes <= 0 || status.db_used_bytes <= 0) return Reason::kNotSupported;  // a proxy
  const std::string_view version = rest_of_line(response, "etcd_server_version{server_version=\"");
  status.version = version.substr(0, version.find('"'));
  const std::string_view id = rest_of_line(response, "etcd_server_id{server_id=\"");
  std::from_chars(id.data(), id.data() + id.size(), status.member, 16);
  return status;
}

// The thread must not use OpenSSL while the process exits. Only a name lookup can take longer.
MetricsPage::~MetricsPage() {
  if (request_.valid()) request_.wait_for(kMetricsTimeout);
}

bool MetricsPage::finishes_by(Time deadline) const {
  while (request_.valid() && request_.wait_for(0s) != std::future_status::ready) {
    if (rt::now() >= deadline) return false;
    rt::sleep_for(kMetricsPoll);
  }
  return true;
}

Result<Kv::Status> MetricsPage::read(const input::Endpoint& endpoint, const TlsFiles& files,
                                     Time deadline) {
  std::packaged_task<Result<Kv::Status>()> task([endpoint, files] {
    return parse_metrics(http_get(endpoint, files, "/metrics", kMetricsTimeout));
  });
  const std::lock_guard lock(reading_);
  if (!finishes_by(deadline)) return Reason::kTimeout;  // an abandoned request
  request_ = task.get_future();
  try {
    const BlockedSignals blocked;
    std::thread(std::move(task)).detach();
  } catch (const std::system_error&) {
    request_ = {};
    return Reason::kUnavailable;
  }
  if (!finishes_by(deadline)) return Reason::kTimeout;
  return request_.get();
}

}  // namespace etcfs::meta::etcd
