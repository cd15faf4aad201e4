// MetricsPage reads the size of etcd's database from /metrics, which needs no role.
#pragma once

#include <future>
#include <string_view>

#include "meta/etcd/tls_diagnosis.h"
#include "meta/kv.h"
#include "rt/rt.h"

namespace etcfs::meta::etcd {

// kNotSupported unless the HTTP response has both sizes and the quota.
Result<Kv::Status> parse_metrics(std::string_view response);

class MetricsPage {
 public:
  MetricsPage() = default;
  ~MetricsPage();
  MetricsPage(const MetricsPage&) = delete;
  MetricsPage& operator=(const MetricsPage&) = delete;

  // Blocks the fiber, while another thread makes the request.
  Result<Kv::Status> read(const input::Endpoint& endpoint, const TlsFiles& files, Time deadline);

 private:
  bool finishes_by(Time deadline) const;

  rt::Mutex reading_;
  std::future<Result<Kv::Status>> request_;
};

}  // namespace etcfs::meta::etcd
