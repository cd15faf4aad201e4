#include "base/metrics.h"

#include <gtest/gtest.h>

namespace etcfs::metrics {
namespace {

// The lines of text() that begin with this.
std::string lines(const std::string& begin) {
  const std::string all = "\n" + text("f", "a");
  std::string out;
  for (std::size_t at = 0; (at = all.find("\n" + begin, at)) != std::string::npos; ++at)
    out += all.substr(at + 1, all.find('\n', at + 1) - at);
  return out;
}

TEST(Metrics, CountersAndGauges) {
  add(Counter::kReadBytes, 5);
  add(Counter::kReadBytes);
  set(Gauge::kDirtyBytes, 7);
  EXPECT_EQ(lines("etcfs_read_bytes_total"), "etcfs_read_bytes_total{fs=\"f\",node=\"a\"} 6\n");
  EXPECT_EQ(lines("etcfs_dirty_bytes"), "etcfs_dirty_bytes{fs=\"f\",node=\"a\"} 7\n");
  EXPECT_EQ(lines("# TYPE etcfs_dirty_bytes"), "# TYPE etcfs_dirty_bytes gauge\n");
}

TEST(Metrics, AGaugeSetHasOnlyItsLatestSeries) {
  set(GaugeSet::kVolumeUsed, {{{{"volume", "old"}}, 1}});
  set(GaugeSet::kVolumeUsed, {{{{"volume", "a\"b\\"}}, 2}});
  EXPECT_EQ(lines("etcfs_volume_used_bytes"),
            R"(etcfs_volume_used_bytes{fs="f",node="a",volume="a\"b\\"} 2)"
            "\n");
  set(GaugeSet::kVolumeUsed, {});
  EXPECT_EQ(lines("etcfs_volume_used_bytes"), "");
  EXPECT_EQ(lines("# TYPE etcfs_volume_used_bytes"), "# TYPE etcfs_volume_used_bytes gauge\n");
}

TEST(Metrics, DurationsAreExportedInSeconds) {
  set(Gauge::kOldestRequest, 1'500'000'000);
  EXPECT_EQ(lines("etcfs_oldest_request"),
            "etcfs_oldest_request_seconds{fs=\"f\",node=\"a\"} 1.5\n");
}

TEST(Metrics, AHistogramCountsUpToEachBoundIncluded) {
  for (const Nanos took : {Nanos(0), Nanos(16'000), Nanos(16'001), Nanos(64'000), Nanos(64'001)})
    observe(Histogram::kRename, took);
  observe(Histogram::kRename, std::chrono::hours(1));
  const std::string name = "etcfs_request_seconds",
                    label = "{fs=\"f\",node=\"a\",operation=\"rename\"";
  const std::string bucket = name + "_bucket" + label + ",le=\"";
  const auto value = [&](const std::string& le) { return lines(bucket + le + "\""); };
  EXPECT_EQ(value("1.6e-05"), bucket + "1.6e-05\"} 2\n");
  EXPECT_EQ(value("6.4e-05"), bucket + "6.4e-05\"} 4\n");
  EXPECT_EQ(value("0.000256"), bucket + "0.000256\"} 5\n");
  EXPECT_EQ(value("16.777216"), bucket + "16.777216\"} 5\n");
  EXPECT_EQ(value("+Inf"), bucket + "+Inf\"} 6\n");
  EXPECT_EQ(lines(name + "_count" + label), name + "_count" + label + "} 6\n");
  EXPECT_EQ(lines(name + "_sum" + label), name + "_sum" + label + "} 3600.000160002\n");
}

TEST(Metrics, QuantilesOfAnInterval) {
  observe(Histogram::kLocks, 1s);
  const Distribution before = value(Histogram::kLocks);
  EXPECT_EQ(before.quantile(0.99), 1s);
  EXPECT_EQ(before.since(before).quantile(0.5), 0s);
  for (const Nanos took : {5us, 7us, 100us, 120us}) observe(Histogram::kLocks, took);
  const Distribution interval = value(Histogram::kLocks).since(before);
  EXPECT_EQ(interval.count(), 4u);
  EXPECT_EQ(interval.mean(), 58us);
  EXPECT_EQ(interval.quantile(0.25), 6us);
  EXPECT_EQ(interval.quantile(0.75), 96us);
}

TEST(Metrics, OneHeadForAllRowsOfAName) {
  EXPECT_EQ(lines("# TYPE etcfs_request_seconds"), "# TYPE etcfs_request_seconds histogram\n");
  EXPECT_EQ(lines("# HELP etcfs_device_request_seconds"),
            "# HELP etcfs_device_request_seconds Time of a request to the device\n");
}

}  // namespace
}  // namespace etcfs::metrics
