// The list of full map chunks: its cost, the conversion of older maps, and damage to it.
// ETCFS_FREE_MAP_SEEDS=COUNT sets the number of random runs.
#include "meta/schema/free_map.h"

#include <algorithm>
#include <cstdlib>

#include "block/compact_maps.h"
#include "daemon/node.h"
#include "meta/schema/features.h"
#include "meta/schema/scrub.h"
#include "rt/random.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kChunkBytes = meta::kArenaChunkBlocks * kBlockBytes;
constexpr std::uint64_t kBytesPerGib = 5000;  // the limit for fully allocated space
constexpr std::uint64_t kBytesPerKey = 200;   // what etcd's database adds to a key and its value

const ClusterOptions kLarge{.device_bytes = 1024 * kGiB, .arena_bytes = kGiB};
const ClusterOptions kSmall{
    .device_bytes = 512 * kMiB, .arena_bytes = 64 * kMiB, .configure = [](auto& config) {
      config.scrub = cluster::scrub::Options{.interval = 0s, .key_rate = 200, .page_keys = 4};
    }};

std::uint64_t stored_bytes(Cluster& c) {
  std::uint64_t bytes = 0;
  for (const meta::KeyValue& kv : c.etcd().dump())
    bytes += kv.key.size() + kv.value.size() + kBytesPerKey;
  return bytes;
}

void apply(Cluster& c, const meta::KvOp& op) {
  ASSERT_TRUE(c.etcd().txn({.success = {op}}).done());
}

void set_feature(Cluster& c, bool on) {
  meta::Super super = *meta::decode_super(c.etcd().range({c.keys().super()}, {})->kvs.at(0).value);
  super.incompatible_features =
      meta::kKnownFeatures & ~(on ? 0 : meta::kFeatureFullChunks | meta::kFeatureMapRuns);
  apply(c, meta::PutOp{c.keys().super(), meta::encode(super)});
}

Result<void> compact(Cluster& c, const SimKvOptions& options = {}) {
  rt::Group group(rt::Runtime::current());
  SimKv kv(c.etcd(), group, options);
  return block::compact_maps(kv, c.keys(), 1s);
}

std::vector<meta::KeyValue> lists(Cluster& c) {
  std::vector<meta::KeyValue> found = c.etcd().dump();
  std::erase_if(found, [&](const meta::KeyValue& kv) {
    const auto key = c.keys().parse_amap(kv.key);
    return !key || key->chunk != meta::kFullChunkList;
  });
  return found;
}

std::ptrdiff_t keys_of_full_chunks(Cluster& c) {
  return std::ranges::count_if(c.etcd().dump(), [&](const meta::KeyValue& kv) {
    return c.keys().parse_amap(kv.key) &&
           meta::decode_amap(kv.value).value_or({}) == meta::full_chunk_bits();
  });
}

int allocate(Mount& node, const std::string& path, std::uint64_t offset, std::uint64_t bytes,
             int mode = 0) {
  const File file = node.open(path, O_CREAT | O_RDWR);
  const int error = node.fallocate(file, mode, offset, bytes);
  EXPECT_EQ(node.fsync(file), 0);
  node.close(file);
  return error;
}

int punch(Mount& node, const std::string& path, std::uint64_t offset, std::uint64_t bytes) {
  return allocate(node, path, offset, bytes, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE);
}

meta::ScrubState scrub_state(Cluster& c) {
  return meta::scrub_state_of(*c.etcd().range({meta::scrub_key(c.keys())}, {}));
}

void start_scrub(Cluster& c) {
  rt::Group group(rt::Runtime::current());
  SimKv kv(c.etcd(), group);
  while (!scrub_state(c).current) {
    meta::ScrubState next = scrub_state(c);
    next.begin({});
    ++next.nonce;
    if (meta::store_scrub_state(kv, c.keys(), next, {}, rt::now() + 1s)) return;
  }
}

meta::ScrubPass scrub(Cluster& c) {
  start_scrub(c);
  while (scrub_state(c).current) rt::sleep_for(50ms);
  return scrub_state(c).last.value();
}

// Leaves the file f of 192 MiB on an unmounted filesystem, and returns its inode number.
Ino prepare(Cluster& c) {
  Mount& node = c.mount("setup");
  c.require(allocate(node, "f", 0, 192 * kMiB), "fallocate");
  const Ino ino = node.stat("f").ino;
  c.require(node.unmount(), "unmount");
  return ino;
}

TEST(FullChunks, ListsRoundTripAndBadOnesAreRefused) {
  EXPECT_EQ(meta::encode_full_chunks({}), std::nullopt);
  EXPECT_EQ(meta::encode_full_chunks(meta::FullChunks().set(0).set(9)), "\x0a\x02\x01\x02");
  for (const auto& list : {meta::FullChunks().set(), meta::FullChunks().set(4095)})
    EXPECT_TRUE(*meta::decode_full_chunks(*meta::encode_full_chunks(list)) == list);
  for (const std::string& bad : {std::string(), std::string("\xff"), std::string("\x0a\x01\0", 3),
                                 "\x0a\x81\x04" + std::string(513, '\1')})
    EXPECT_FALSE(meta::decode_full_chunks(bad));
}

TEST(FullChunks, PreallocatedSpaceCostsUnder5000BytesPerGib) {
  scenario(kLarge, [](Cluster& c) {
    Mount& a = c.mount("a");
    ASSERT_EQ(allocate(a, "f", 0, kMiB), 0);
    const std::uint64_t before = stored_bytes(c);
    ASSERT_EQ(allocate(a, "f", kMiB, 100 * kGiB), 0);
    EXPECT_LT(stored_bytes(c) - before, 100 * kBytesPerGib);
    EXPECT_EQ(keys_of_full_chunks(c), 0);
    ASSERT_EQ(c.mount("b").unlink("f"), 0);
    rt::sleep_for(5s);
    EXPECT_TRUE(lists(c).empty());
  });
}

TEST(FullChunks, WrittenSpaceWithChecksumsCostsUnder16MibPerTib) {
  scenario(kLarge, [](Cluster& c) {
    Mount& a = c.mount("a");
    const File file = a.open("f", O_CREAT | O_RDWR);
    const std::string data(kMiB, 'x');
    const auto write = [&](std::uint64_t first_mib, std::uint64_t end_mib) {
      for (std::uint64_t mib = first_mib; mib < end_mib; ++mib)
        c.require(a.write(file, mib * kMiB, data), "write");
      c.require(a.fsync(file), "fsync");
      return stored_bytes(c);
    };
    const std::uint64_t before = write(0, 17);
    EXPECT_LT(write(17, 17 + 32), before + 16 * kKiB / 32);
    a.close(file);
  });
}

TEST(FullChunks, AListIsWrittenOnlyWhenItChanges) {
  scenario(kLarge, [](Cluster& c) {
    Mount& a = c.mount("a");
    ASSERT_EQ(allocate(a, "f", 0, 100 * kMiB), 0);
    const meta::KeyValue before = lists(c).at(0);
    EXPECT_LE(before.value.size(), 10U);
    for (std::uint64_t block : {0, 1, 2})
      ASSERT_EQ(punch(a, "f", 50 * kMiB + block * 4096, 4096), 0);
    a.put("g", "data");
    ASSERT_EQ(a.syncfs(), 0);
    EXPECT_EQ(lists(c).at(0).version, before.version + 1);
  });
}

TEST(FullChunks, AnUpgradeConvertsOwnedAndUnownedArenas) {
  scenario(kSmall, [](Cluster& c) {
    set_feature(c, false);
    prepare(c);
    Mount& a = c.mount("a");
    ASSERT_EQ(allocate(a, "g", 0, 192 * kMiB), 0);
    ASSERT_TRUE(compact(c));
    EXPECT_TRUE(lists(c).empty());
    const auto all = keys_of_full_chunks(c);
    EXPECT_GE(all, 20);

    set_feature(c, true);
    rt::sleep_for(1s);
    const auto unowned = keys_of_full_chunks(c);
    EXPECT_TRUE(0 < unowned && unowned < all);
    ASSERT_TRUE(compact(c));
    EXPECT_EQ(keys_of_full_chunks(c), 0);
    c.check_image();
    ASSERT_EQ(punch(a, "f", kMiB, 100 * kMiB), 0);
  });
}

TEST(FullChunks, AClaimConvertsTheArena) {
  scenario(kSmall, [](Cluster& c) {
    set_feature(c, false);
    prepare(c);
    set_feature(c, true);
    Mount& a = c.mount("a");
    for (std::uint64_t at = 0; at < 192 * kMiB; at += 32 * kMiB)
      ASSERT_EQ(punch(a, "f", at, kBlockBytes), 0);
    ASSERT_EQ(punch(a, "f", 192 * kMiB - kBlockBytes, kBlockBytes), 0);
    rt::sleep_for(5s);
    EXPECT_EQ(keys_of_full_chunks(c), 0);
    EXPECT_FALSE(lists(c).empty());
  });
}

TEST(FullChunks, AConversionThatArrivesAfterAClaimIsRefused) {
  scenario(kSmall, [](Cluster& c) {
    set_feature(c, false);
    prepare(c);
    set_feature(c, true);
    Mount& a = c.mount("a");
    rt::Group group(rt::Runtime::current());
    SimKv slow(c.etcd(), group, {.latency_min = 200ms, .latency_max = 200ms});
    rt::Future<bool> done;
    group.spawn([&] { done.set(block::compact_maps(slow, c.keys(), 60s).has_value()); });
    rt::sleep_for(1100ms);  // its third request has read the first arena's map
    slow.set_options({.latency_min = 3s, .latency_max = 3s});
    rt::sleep_for(200ms);  // the transaction is on its way
    slow.set_options({});
    ASSERT_EQ(a.unlink("f"), 0);
    ASSERT_EQ(a.syncfs(), 0);
    EXPECT_TRUE(done.get());
    rt::sleep_for(5s);
    EXPECT_TRUE(lists(c).empty());
  });
}

TEST(FullChunks, ANodeThatHasMissedTheUpgradeKeepsAListCurrent) {
  scenario(kSmall, [](Cluster& c) {
    prepare(c);
    set_feature(c, false);
    Mount& a = c.mount("a");
    ASSERT_EQ(punch(a, "f", kMiB, 100 * kMiB), 0);
    rt::sleep_for(5s);
    set_feature(c, true);
  });
}

TEST(FullChunks, ALostListOrSummaryQuarantinesTheArena) {
  for (const bool summary : {false, true})
    scenario(kSmall, [&](Cluster& c) {
      prepare(c);
      const auto intact = c.etcd().dump();
      const std::string list = lists(c).at(0).key;
      const ArenaNo n = c.keys().parse_amap(list)->arena;
      apply(c, meta::DeleteOp{summary ? c.keys().arena(n) : list});
      c.errors().expect(kQuarantined);
      Mount& a = c.mount("a");
      ASSERT_EQ(punch(a, "f", 0, 192 * kMiB), 0);
      rt::sleep_for(5s);
      EXPECT_EQ(allocate(a, "g", 0, 460 * kMiB), ENOSPC);
      ASSERT_EQ(a.unmount(), 0);
      apply(c, meta::DeleteOp{c.keys().prefix(), meta::prefix_end(c.keys().prefix())});
      for (const meta::KeyValue& kv : intact) apply(c, meta::PutOp{kv.key, kv.value});
    });
}

TEST(FullChunks, TheScrubberFindsALostList) {
  scenario(kSmall, [](Cluster& c) {
    prepare(c);
    const auto intact = c.etcd().dump();
    apply(c, meta::DeleteOp{lists(c).at(0).key});
    c.errors().expect(kDamage);
    c.errors().allow(kQuarantined);
    Mount& a = c.mount("a");
    EXPECT_GT(std::ranges::count(scrub(c).findings, "map-missing", &meta::ScrubFinding::code), 0);
    ASSERT_EQ(a.unmount(), 0);
    apply(c, meta::DeleteOp{c.keys().prefix(), meta::prefix_end(c.keys().prefix())});
    for (const meta::KeyValue& kv : intact) apply(c, meta::PutOp{kv.key, kv.value});
  });
}

TEST(FullChunks, TheScrubberFreesLeakedChunks) {
  scenario(kSmall, [](Cluster& c) {
    apply(c, meta::DeleteOp{c.keys().inode(prepare(c))});
    apply(c, meta::DeleteOp{c.keys().dirent(kRootIno, "f")});
    c.errors().expect("the scrubber freed leaked blocks");
    c.mount("a");
    const meta::ScrubPass pass = scrub(c);
    EXPECT_EQ(pass.reclaimed_bytes, 192 * kMiB);
    rt::sleep_for(5s);
    EXPECT_TRUE(lists(c).empty());
  });
}

// A scan can miss a file, and then find its chunks in the list.
TEST(FullChunks, ChunksThatFillDuringAScrubAreNoLeak) {
  ClusterOptions options = kSmall;
  options.device_bytes = 128 * kMiB;
  scenario(options, [](Cluster& c) {
    Mount& a = c.mount("a");
    rt::Random random(1);
    while (scrub_state(c).last.value_or(meta::ScrubPass{}).number < 60) {
      start_scrub(c);
      ASSERT_EQ(allocate(a, "f", 0, 112 * kMiB), 0);
      rt::sleep_for(random.below(100) * 1ms);
      ASSERT_EQ(a.unlink("f"), 0);
      ASSERT_EQ(a.syncfs(), 0);
      rt::sleep_for(random.below(100) * 1ms);
    }
  });
}

// Two nodes fill and free chunks and crash, beside the scrubber and an upgrade.
void random_run(Cluster& c) {
  rt::Random random(c.options().seed);
  const SimKvOptions faults{.late_max = 500ms, .lose_reply = 50, .late = 100};
  set_feature(c, false);
  const std::array names{"a", "b"};
  std::array nodes{&c.mount("a"), &c.mount("b")};
  Revision checked;
  c.etcd().set_observer([&](const meta::WatchEvent& event) {
    if (c.keys().parse_amap(event.kv.key) &&
        std::exchange(checked, event.kv.mod_revision) != event.kv.mod_revision)
      c.check_image();
  });
  rt::Group upgrade(rt::Runtime::current());
  upgrade.spawn([&, delay = random.below(1000) * 1ms] {
    rt::sleep_for(delay);
    set_feature(c, true);
    while (!compact(c, faults)) rt::sleep_for(10ms);
  });
  for (int step = 0; step < 30; ++step) {
    start_scrub(c);
    const std::uint64_t index = random.below(2), kind = random.below(16);
    Mount& node = *nodes[index];
    const std::string path = std::to_string(random.below(3));
    const std::uint64_t unit = random.below(2) == 0 ? kChunkBytes : kBlockBytes;
    const std::uint64_t at = random.below(64 * kMiB / unit) * unit;
    const std::uint64_t bytes = (1 + random.below(4)) * (kind < 8 ? kChunkBytes : unit);
    const int error = kind < 8    ? allocate(node, path, at, bytes)
                      : kind < 13 ? punch(node, path, at, bytes)
                                  : node.unlink(path);
    if (error != ENOSPC && error != ENOENT) c.require(error, "change of " + path);
    rt::sleep_for(random.below(100) * 1ms);
    if (kind != 15) continue;
    node.crash();
    nodes[index] = &c.mount(names[index]);
  }
  while (scrub_state(c).current) rt::sleep_for(50ms);
  for (Mount* node : nodes) c.require(node->unmount(), "unmount");
  upgrade.kill();
  set_feature(c, true);
  ASSERT_TRUE(compact(c));
  EXPECT_EQ(keys_of_full_chunks(c), 0);
  c.etcd().set_observer({});
}

TEST(FullChunks, RandomChangesKeepTheMapExactAtEveryRevision) {
  const char* count = std::getenv("ETCFS_FREE_MAP_SEEDS");
  ClusterOptions options = kSmall;
  for (; options.seed <= (count ? std::stoull(count) : 5) && !HasFailure(); ++options.seed) {
    options.in_place = options.seed % 4 == 0;
    options.configure = [seed = options.seed](daemon::NodeConfig& config) {
      kSmall.configure(config);
      if (seed % 2 == 0) config.txn_ops_most = 24;
    };
    scenario(options, random_run);
  }
}

}  // namespace
}  // namespace etcfs::sim
