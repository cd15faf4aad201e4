#include "base/metrics.h"

#include <prometheus/text_serializer.h>

#include <algorithm>
#include <array>
#include <bit>
#include <iterator>
#include <numeric>

namespace etcfs::metrics {
namespace {

constexpr Definition kCounters[] = {
#define ETCFS_COUNTER(id, name, label, help) {name, label, help},
#include "base/metrics.def"
};
constexpr Definition kGauges[] = {
#define ETCFS_GAUGE(id, name, label, help) {name, label, help},
#include "base/metrics.def"
};
constexpr Definition kGaugeSets[] = {
#define ETCFS_GAUGE_SET(id, name, help) {name, "", help},
#include "base/metrics.def"
};
constexpr Definition kHistograms[] = {
#define ETCFS_HISTOGRAM(id, name, label, help) {name, label, help},
#include "base/metrics.def"
};

constexpr std::size_t kFirstExportedBucket = 4;  // and every second one after it

// prometheus-cpp's own Counter and Histogram use atomics and a mutex, which one thread does not
// need. The values are converted to its data model for each scrape.
std::array<std::uint64_t, std::size(kCounters)> counters;
std::array<std::uint64_t, std::size(kGauges)> gauges;
std::array<std::vector<Sample>, std::size(kGaugeSets)> gauge_sets;
std::array<Distribution, std::size(kHistograms)> histograms;

double seconds(Nanos duration) { return std::chrono::duration<double>(duration).count(); }

double exported(const Definition& metric, std::uint64_t stored) {
  const bool in_nanos = metric.name.find("_seconds") != std::string_view::npos &&
                        !metric.name.ends_with("timestamp_seconds");
  return in_nanos ? seconds(Nanos(stored)) : static_cast<double>(stored);
}

prometheus::ClientMetric::Histogram exported(const Distribution& distribution) {
  prometheus::ClientMetric::Histogram out;
  out.sample_sum = seconds(Nanos(distribution.nanos));
  for (std::size_t i = 0; i < distribution.counts.size(); ++i) {
    out.sample_count += distribution.counts[i];
    if (i >= kFirstExportedBucket && i < Distribution::kBounds && i % 2 == 0)
      out.bucket.push_back({out.sample_count, seconds(Distribution::bound(i))});
  }
  return out;
}

}  // namespace

void add(Counter counter, std::uint64_t n) { counters[static_cast<std::size_t>(counter)] += n; }

void set(Counter counter, std::uint64_t value) {
  counters[static_cast<std::size_t>(counter)] = value;
}

void set(Gauge gauge, std::uint64_t value) { gauges[static_cast<std::size_t>(gauge)] = value; }

void set(GaugeSet set, std::vector<Sample> samples) {
  gauge_sets[static_cast<std::size_t>(set)] = std::move(samples);
}

void observe(Histogram histogram, Nanos took) {
  Distribution& d = histograms[static_cast<std::size_t>(histogram)];
  const auto nanos = static_cast<std::uint64_t>(std::max<Nanos>(took, Nanos::zero()).count());
  const std::uint64_t units = nanos == 0 ? 0 : (nanos - 1) / Distribution::bound(0).count();
  ++d.counts[std::min<std::size_t>(std::bit_width(units), Distribution::kBounds)];
  d.nanos += nanos;
}

std::uint64_t Distribution::count() const { return std::reduce(counts.begin(), counts.end()); }

Nanos Distribution::mean() const { return Nanos(nanos / std::max<std::uint64_t>(count(), 1)); }

Nanos Distribution::quantile(double q) const {
  if (count() <= 1) return mean();
  double rank = q * static_cast<double>(count());
  for (std::size_t i = 0; i < kBounds; ++i) {
    const auto here = static_cast<double>(counts[i]);
    const Nanos lower = i == 0 ? Nanos(0) : bound(i - 1);
    if (here > 0 && rank <= here)
      return lower + std::chrono::round<Nanos>((bound(i) - lower) * (rank / here));
    rank -= here;
  }
  return std::max(bound(kBounds - 1), mean());
}

Distribution Distribution::since(const Distribution& earlier) const {
  Distribution difference{.nanos = nanos - earlier.nanos};
  for (std::size_t i = 0; i < counts.size(); ++i)
    difference.counts[i] = counts[i] - earlier.counts[i];
  return difference;
}

std::uint64_t value(Counter counter) { return counters[static_cast<std::size_t>(counter)]; }
std::uint64_t value(Gauge gauge) { return gauges[static_cast<std::size_t>(gauge)]; }
const Distribution& value(Histogram histogram) {
  return histograms[static_cast<std::size_t>(histogram)];
}

std::string_view Definition::label_name() const { return label.substr(0, label.find('=')); }
std::string_view Definition::label_value() const {
  const std::string_view rest = label.substr(label.find('"') + 1);
  return rest.substr(0, rest.find('"'));
}

const Definition& definition(Counter counter) {
  return kCounters[static_cast<std::size_t>(counter)];
}
const Definition& definition(Gauge gauge) { return kGauges[static_cast<std::size_t>(gauge)]; }
const Definition& definition(Histogram histogram) {
  return kHistograms[static_cast<std::size_t>(histogram)];
}

std::string text(const std::string& fs, const std::string& node) {
  using prometheus::MetricType;
  std::vector<prometheus::MetricFamily> families;
  const auto declare = [&](const Definition& metric, MetricType type) {
    const std::string name = "etcfs_" + std::string(metric.name);
    if (families.empty() || families.back().name != name)
      families.push_back({name, std::string(metric.help), type});
  };
  const auto add_series = [&](const Definition& metric, MetricType type) -> auto& {
    declare(metric, type);
    prometheus::ClientMetric& series = families.back().metric.emplace_back();
    series.label = {{"fs", fs}, {"node", node}};
    if (!metric.label.empty())
      series.label.push_back({std::string(metric.label_name()), std::string(metric.label_value())});
    return series;
  };
  for (std::size_t i = 0; i < std::size(kCounters); ++i)
    add_series(kCounters[i], MetricType::Counter).counter.value =
        exported(kCounters[i], counters[i]);
  for (std::size_t i = 0; i < std::size(kGauges); ++i)
    add_series(kGauges[i], MetricType::Gauge).gauge.value = exported(kGauges[i], gauges[i]);
  for (std::size_t i = 0; i < std::size(kGaugeSets); ++i) {
    declare(kGaugeSets[i], MetricType::Gauge);
    for (const Sample& sample : gauge_sets[i]) {
      prometheus::ClientMetric& series = add_series(kGaugeSets[i], MetricType::Gauge);
      for (const auto& [name, value] : sample.labels) series.label.push_back({name, value});
      series.gauge.value = sample.value;
    }
  }
  for (std::size_t i = 0; i < std::size(kHistograms); ++i)
    add_series(kHistograms[i], MetricType::Histogram).histogram = exported(histograms[i]);
  return prometheus::TextSerializer().Serialize(families);
}

}  // namespace etcfs::metrics
