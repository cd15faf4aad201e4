// A fragmented file across an upgrade to range records, with lock handoffs, lost replies, crashes
// and a running scrubber. Each run takes new seeds; --gtest_random_seed repeats them.
#include "meta/schema/extent_records.h"

#include <algorithm>

#include "daemon/node.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/mount.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kBlocks = 900;

std::uint64_t below(std::uint64_t bound) { return rt::Runtime::current().random_below(bound); }

void set_features(Cluster& c, std::uint64_t features) {
  meta::Super super = *meta::decode_super(c.etcd().range({c.keys().super()}, {})->kvs.at(0).value);
  super.incompatible_features = features;
  EXPECT_TRUE(c.etcd().txn({.success = {meta::PutOp{c.keys().super(), encode(super)}}}).done());
}

// Scattered writes and perhaps a truncate. Repeating it after a crash gives the same file.
struct Edit {
  char fill = 0;
  std::vector<std::uint64_t> blocks;
  std::optional<std::uint64_t> size;

  void apply(Cluster& c, Mount& m) const {
    const File file = m.open("f", O_RDWR);
    for (const std::uint64_t block : blocks)
      c.require(m.write(file, block * kBlockBytes, std::string(kBlockBytes, fill)), "write");
    rt::sleep_for(Nanos(below(20'000'000)));  // the truncate may meet a writeback
    if (size) c.require(m.truncate(file, *size), "truncate");
    c.require(m.fsync(file), "fsync");
    m.close(file);
  }
  void apply(std::string& content) const {
    for (const std::uint64_t block : blocks) {
      content.resize(std::max<std::size_t>(content.size(), (block + 1) * kBlockBytes));
      content.replace(block * kBlockBytes, kBlockBytes, kBlockBytes, fill);
    }
    if (size) content.resize(*size);
  }
};

void run(Cluster& c) {
  set_features(c, meta::kKnownFeatures & ~meta::kFeatureExtentRanges);
  const std::array<std::string, 2> names = {"a", "b"};
  std::array<Mount*, 2> nodes = {&c.mount("a"), &c.mount("b")};
  c.require(nodes[0]->create("f"), "create");
  std::string content;
  for (int round = 0; round < 10; ++round) {
    if (round == 1) set_features(c, meta::kKnownFeatures);
    Edit edit{.fill = static_cast<char>('a' + round)};
    for (std::uint64_t n = round == 0 ? 2 * kBlocks : 1 + below(150); n > 0; --n)
      edit.blocks.push_back(below(kBlocks));
    if (round > 1 && below(3) == 0) edit.size = (200 + below(kBlocks)) * kBlockBytes - below(2);
    const std::size_t writer = below(2);
    nodes[writer]->kv().set_options({.lose_request = 50, .lose_reply = 100});
    if (round > 0 && below(3) == 0) {
      nodes[writer]->spawn([&c, &edit, node = nodes[writer]] { edit.apply(c, *node); });
      rt::sleep_for(Nanos(below(40'000'000)));
      nodes[writer]->crash();
      c.check_image();
      nodes[writer] = &c.mount(names[writer]);
    }
    edit.apply(c, *nodes[writer]);
    edit.apply(content);
    c.check_image();
    if (round % 3 == 0) {
      ASSERT_TRUE(nodes[1 - writer]->get("f") == content) << "round " << round;
    }
  }
  const std::string prefix = c.keys().all("x");
  const auto records = c.etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs;
  EXPECT_TRUE(std::ranges::any_of(
      records, [](const meta::KeyValue& kv) { return meta::record_start(kv.key).is_range; }));
  c.require(nodes[0]->unlink("f"), "unlink");
  const auto remains = [&] {
    return !c.etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs.empty();
  };
  for (int i = 0; i < 600 && remains(); ++i)
    rt::sleep_for(100ms);  // deletion runs in the background
  EXPECT_FALSE(remains());
}

TEST(ExtentRecords, SurviveAnUpgradeHandoffsAndCrashes) {
  const auto first = static_cast<std::uint64_t>(testing::UnitTest::GetInstance()->random_seed());
  for (std::uint64_t seed = 2 * first; seed < 2 * first + 2; ++seed) {
    ClusterOptions options{.seed = seed, .operation_limit = 120s};
    options.configure = [seed](daemon::NodeConfig& config) {
      config.txn_ops_most = 24;
      config.fs.dirty_age = 10ms;
      config.fs.mover.many_pieces = SIZE_MAX;
      if (seed % 2 == 1) config.fs.step_changes = 5;
      config.scrub = cluster::scrub::Options{.interval = 2s, .page_keys = 4};
    };
    scenario(options, run);
  }
}

}  // namespace
}  // namespace etcfs::sim
