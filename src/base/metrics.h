// Metrics: what this process has done, for Prometheus. Each is a row of metrics.def. Only for the
// runtime's thread: nothing here is locked. The simulator's nodes share one set.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/units.h"

namespace etcfs::metrics {

enum class Counter {
#define ETCFS_COUNTER(id, name, label, help) id,
#include "base/metrics.def"
  kEnd
};
enum class Gauge {
#define ETCFS_GAUGE(id, name, label, help) id,
#include "base/metrics.def"
  kEnd
};
enum class GaugeSet {
#define ETCFS_GAUGE_SET(id, name, help) id,
#include "base/metrics.def"
  kEnd
};
enum class Histogram {
#define ETCFS_HISTOGRAM(id, name, label, help) id,
#include "base/metrics.def"
  kEnd
};

void add(Counter counter, std::uint64_t n = 1);
void set(Counter counter, std::uint64_t value);  // of one that somebody else counts
void set(Gauge gauge, std::uint64_t value);
void observe(Histogram histogram, Nanos took);

struct Sample {
  std::vector<std::pair<std::string, std::string>> labels;  // the values are valid UTF-8
  double value = 0;
};
void set(GaugeSet set, std::vector<Sample> samples);  // replaces all of its series

struct Distribution {
  static constexpr std::size_t kBounds = 25;  // 1 µs, 2 µs, 4 µs, … 17 s
  static constexpr Nanos bound(std::size_t bucket) { return Nanos(1000LL << bucket); }

  std::array<std::uint64_t, kBounds + 1> counts{};  // not cumulative; the last has no bound
  std::uint64_t nanos = 0;

  std::uint64_t count() const;
  Nanos mean() const;
  Nanos quantile(double q) const;  // interpolated within its bucket; 0 without observations
  Distribution since(const Distribution& earlier) const;
};

std::uint64_t value(Counter counter);
std::uint64_t value(Gauge gauge);
const Distribution& value(Histogram histogram);

struct Definition {
  std::string_view name, label, help;  // as in metrics.def

  std::string_view label_name() const;
  std::string_view label_value() const;
};

const Definition& definition(Counter counter);
const Definition& definition(Gauge gauge);
const Definition& definition(Histogram histogram);

// All metrics in Prometheus's text format, labelled with `fs` and `node`. Histograms have the
// bounds 16 µs, 64 µs, … 17 s.
std::string text(const std::string& fs, const std::string& node);

}  // namespace etcfs::metrics
