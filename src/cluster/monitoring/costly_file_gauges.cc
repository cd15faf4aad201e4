#include "cluster/monitoring/costly_file_gauges.h"

#include "base/metrics.h"
#include "base/text.h"
#include "volume/listings/costly_files.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kCostPollInterval = 10s, kCostReadTimeout = 10s;
constexpr Nanos kPausePerVisitedKey = 1ms;  // so a survey of a million keys repeats in 17 minutes
constexpr std::size_t kPublishedFiles = 5;
// The path of a file that has left its first directory needs a scan of all entries.
constexpr int kMaxPathRequests = 100;

}  // namespace

CostlyFileGauges::CostlyFileGauges(meta::Kv& kv, const meta::Keys& keys)
    : kv_(kv), keys_(keys), task_(kCostPollInterval, [this] { refresh(); }) {}

CostlyFileGauges::~CostlyFileGauges() { metrics::set(metrics::GaugeSet::kFileMetadata, {}); }

void CostlyFileGauges::refresh() {
  if (rt::now() < due_) return;
  if (metrics::value(metrics::Gauge::kEtcdUsedBytes) <=
      metrics::value(metrics::Gauge::kEtcdQuotaBytes) / 4)
    return metrics::set(metrics::GaugeSet::kFileMetadata, {});
  due_ = rt::now();
  const auto read = [this](const meta::RangeOp& op) {
    Result<meta::RangeReply> reply = kv_.range(op, {}, rt::now() + kCostReadTimeout);
    if (reply)
      due_ += kPausePerVisitedKey * (op.count_only ? reply->count : std::ssize(reply->kvs));
    return reply;
  };
  auto costs = volume::estimate_extent_costs(read, keys_, kPublishedFiles);
  if (!costs) return;
  int requests = 0;
  const auto read_some = [&](const meta::RangeOp& op) {
    return ++requests > kMaxPathRequests ? Reason::kTooBig : read(op);
  };
  volume::find_paths(read_some, keys_, *costs);
  std::vector<metrics::Sample> samples;
  for (const auto& file : costs->costliest)
    samples.push_back(
        {{{"path", escape_controls(file.path)}, {"inode", std::to_string(file.ino.v)}},
         static_cast<double>(file.bytes)});
  metrics::set(metrics::GaugeSet::kFileMetadata, std::move(samples));
}

}  // namespace etcfs::cluster
