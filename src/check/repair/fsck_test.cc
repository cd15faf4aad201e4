// The repair against the simulated etcd and device. ETCFS_FSCK_SEEDS=FIRST:COUNT chooses the seeds
// of the property test.
#include "check/repair/fsck.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <cstring>
#include <filesystem>
#include <fstream>

#include "meta/schema/features.h"
#include "meta/schema/repair_mark.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "tests/fixtures/repair_test_bed.h"

namespace etcfs::repair {
namespace {

const meta::Keys kKeys("t");
using Bytes = std::map<std::uint64_t, std::string>;  // by file block

check::Image image_of(const KeyValues& kvs) {
  check::Image image(kKeys);
  for (const auto& [key, value] : kvs) image.add({key, value});
  return image;
}

std::vector<meta::Extent> extents_of(const check::Image& image, Ino ino) {
  meta::Inode inode = image.inodes.at(ino);
  if (inode.external_extents && image.external.contains(ino))
    for (const auto& [chunk, extents] : image.external.at(ino))
      inode.extents.insert(inode.extents.end(), extents.begin(), extents.end());
  return inode.extents;
}

struct Bed {
  Bed(rt::Runtime& r, sim::SimKvServer& s, sim::SimDisk& d, std::uint64_t seed)
      : runtime(r), server(s), disk(d), random(seed) {
    std::filesystem::remove(options.undo_path);
    for (const auto& [key, value] : fs.kvs()) set(key, value);
    sim::SimDevice device(disk, "mkfs");
    for (const meta::DeviceRange& run : fs.data().inside(BlockSet::kAll)) {
      block::Buffer buffer = block::Buffer::allocate(run.blocks * kBlockBytes);
      for (std::size_t at = 0; at < buffer.size(); at += 256)
        std::memset(buffer.data() + at, static_cast<int>(random.below(256)), 256);
      const std::span<const std::byte> piece = buffer.span().first(run.blocks * kBlockBytes);
      EXPECT_TRUE(device.write(run.block * kBlockBytes, {&piece, 1}, {.durable = true}));
    }
    block::DeviceState state{{.uuid = std::string(16, 'u'),
                              .arena_blocks = fs.kArenaBlocks,
                              .device_blocks = fs.kDeviceBlocks}};
    const bool old_format = seed % 4 == 0;
    state.super.identity_hash = *block::write_identity(device, old_format ? nullptr : &state.super);
    state.super.incompatible_features = old_format ? meta::kFeatureChecksums : meta::kKnownFeatures;
    state.block = bytes_at(0);
    const block::Restamp stamp = block::restamp(state);
    set_first_block(stamp.block);
    set(meta::stamp_key(kKeys), stamp.record);
    set(kKeys.super(), encode(state.super));
  }
  ~Bed() { std::filesystem::remove(options.undo_path); }

  void set(const std::string& key, const Value& value) {
    EXPECT_TRUE(
        server
            .txn({.success = {value ? meta::KvOp(meta::PutOp{key, *value}) : meta::DeleteOp{key}}})
            .done());
  }
  void set_first_block(const std::string& bytes) {
    sim::SimDevice device(disk, "test");
    EXPECT_TRUE(block::write_first_block(device, bytes));
  }
  KeyValues dump(bool with_nodes = true) const {
    KeyValues kvs;
    for (const meta::KeyValue& kv : server.dump())
      if (with_nodes || !(kKeys.parse_node("epoch", kv.key) || kKeys.parse_node("beat", kv.key)))
        kvs[kv.key] = kv.value;
    return kvs;
  }
  std::string bytes_at(std::uint64_t block) const {
    return {reinterpret_cast<const char*>(disk.peek_stable(block).data()), kBlockBytes};
  }
  Bytes contents(const check::Image& image, Ino ino) const {
    Bytes bytes;
    const std::uint64_t end = blocks_of(image.inodes.at(ino).size);
    for (const meta::Extent& e : extents_of(image, ino))
      for (std::uint64_t i = 0; !e.unwritten() && i < e.blocks && e.file_block + i < end; ++i)
        bytes.emplace(e.file_block + i, bytes_at(e.device_block + i));
    return bytes;
  }

  // Returns the error, or "killed" if the process got as far as `commits` transactions.
  std::string run(Mode mode, std::int64_t commits = INT32_MAX) {
    rt::Group group(runtime, "fsck");
    sim::SimKv kv(server, group, network);
    sim::SimDevice device(disk, "fsck");
    options.mode = mode;
    report = {};
    std::string outcome = "killed";
    rt::Condition changed;
    server.set_observer([&](const meta::WatchEvent& event) {
      commits -= event.kv.key == meta::repair_key(kKeys);
      changed.notify_all();
    });
    group.spawn([&] {
      const auto result = fsck(kv, kKeys, &device, options, report);
      outcome = result                           ? ""
                : result.failure().has_message() ? result.message()
                                                 : std::string(reason_name(result.error()));
      changed.notify_all();
    });
    changed.wait([&] { return commits <= 0 || outcome != "killed"; });
    rt::sleep_for(random.below(2000) * 1us);
    server.set_observer({});
    group.kill();
    disk.power_cut();
    rt::sleep_for(10ms);
    return outcome;
  }
  bool refuses(Mode mode, std::string_view words) {
    const Revision before = server.revision();
    return run(mode).find(words) != std::string::npos && server.revision() == before;
  }
  bool marked() const {
    return (image_of(dump()).super->incompatible_features & meta::kRepairInProgress) != 0;
  }

  rt::Runtime& runtime;
  sim::SimKvServer& server;
  sim::SimDisk& disk;
  rt::Random random;
  RandomFilesystem fs{random};
  sim::SimKvOptions network;
  Options options{.undo_path = "/dev/shm/etcfs-fsck-test-" + std::to_string(::getpid()),
                  .owner = "here"};
  Report report;
};

void with_bed(std::uint64_t seed, const std::function<void(Bed&)>& body) {
  rt::Options options;
  options.simulated = true;
  options.seed = seed;
  rt::Runtime runtime(options);
  sim::SimKvServer server(runtime);
  sim::SimDisk disk(runtime, RandomFilesystem::kDeviceBlocks * kBlockBytes);
  rt::Group group(runtime, "test");
  group.spawn([&] {
    Bed bed(runtime, server, disk, seed);
    body(bed);
    runtime.stop();
  });
  runtime.run();
}

// One random damage, its repair and the undo.
class Trial {
 public:
  explicit Trial(Bed& bed) : bed_(bed), original_(bed.dump()) {}

  void run() {
    const check::Image good = image_of(original_);
    ASSERT_EQ(findings(good), "");
    damage();
    const KeyValues before = bed_.dump(false);
    const std::string first_block = bed_.bytes_at(0);
    const check::Image broken = image_of(bed_.dump());
    for (const auto& [ino, inode] : broken.inodes) readable_[ino] = bed_.contents(broken, ino);
    choose_options(broken);
    ASSERT_EQ(run_with_crashes(Mode::kRepair), "");
    EXPECT_EQ(bed_.report.remaining.size(), 0u);
    const check::Image repaired = image_of(bed_.dump());
    ASSERT_EQ(findings(repaired), "");
    expect_unaffected_files(good, repaired);
    expect_no_wider_access(broken, repaired);
    expect_no_freed_data(repaired);
    if (bed_.dump(false) == before) return;
    ASSERT_EQ(run_with_crashes(Mode::kUndo), "");
    EXPECT_TRUE(bed_.dump(false) == before);
    EXPECT_TRUE(bed_.bytes_at(0) == first_block);
    for (const auto& [ino, inode] : good.inodes)
      EXPECT_TRUE(affected(ino) || bed_.contents(good, ino) == readable_.at(ino));
  }

 private:
  static std::string findings(const check::Image& image) {
    std::string text;
    for (const check::Finding& finding : check::check_all(image)) text += to_string(finding) + '\n';
    return text;
  }
  bool hit(const std::string& prefix) const {
    const auto it = damaged_.lower_bound(prefix);
    return it != damaged_.end() && it->starts_with(prefix);
  }
  bool affected(Ino ino) const { return hit(kKeys.inode(ino)) || hit(kKeys.extents_of(ino)); }

  void damage() {
    Damage damage(bed_.random, original_);
    for (const std::size_t count = 1 + bed_.random.below(20); damaged_.size() < count;)
      damaged_.insert(damage.some_key());
    for (const std::string& key : damaged_) bed_.set(key, damage.of(key));
  }

  // The operator gives only the consent that the damage calls for.
  void choose_options(const check::Image& broken) {
    Options& options = bed_.options;
    options.fenced = possible_writers(broken);
    options.consent.accept_restored = hit(meta::stamp_key(kKeys));
    options.consent.rebuild_super = hit(kKeys.super()) && !bed_.run(Mode::kDryRun).empty();
    options.changes_per_txn = 1 + bed_.random.below(4);
    bed_.network = {.lose_request = 100, .lose_reply = 100, .late = 100};
    if (hit(kKeys.arena(bed_.fs.kUnsafeArena)) || hit(kKeys.super()) ||
        options.fenced.contains("moved"))
      return;
    bed_.disk.on_write([](const std::string&, std::uint64_t block, std::uint64_t blocks) {
      EXPECT_LE(block + blocks, RandomFilesystem::kUnsafeArena.v * RandomFilesystem::kArenaBlocks);
    });
  }

  std::string run_with_crashes(Mode mode) {
    for (std::uint64_t crashes = bed_.random.below(3); crashes > 0; --crashes)
      if (const auto outcome = bed_.run(mode, 1 + bed_.random.below(12)); outcome != "killed")
        return outcome;
    return bed_.run(mode);
  }

  void expect_unaffected_files(const check::Image& good, const check::Image& repaired) {
    const KeyValues now = bed_.dump();
    const auto attributes = [](const std::string& value) {
      const meta::Inode v = *meta::decode_inode(value);
      return std::tuple(v.mode, v.uid, v.size, v.mtime, v.xattrs, v.symlink);
    };
    for (const auto& [ino, inode] : good.inodes) {
      if (affected(ino)) continue;
      const std::string key = kKeys.inode(ino);
      ASSERT_TRUE(now.contains(key)) << key;
      EXPECT_TRUE(attributes(now.at(key)) == attributes(original_.at(key))) << key;
      EXPECT_TRUE(bed_.contents(repaired, ino) == readable_.at(ino)) << key;
    }
    for (const auto& [ino, keys] : bed_.fs.names()) {
      if (affected(ino) ||
          std::any_of(keys.begin(), keys.end(), [&](auto& k) { return damaged_.contains(k); }))
        continue;
      ASSERT_TRUE(now.contains(keys.back())) << check::printable(keys.back());
      EXPECT_EQ(meta::decode_dirent(now.at(keys.back()))->ino.v, ino.v);
    }
  }

  void expect_no_wider_access(const check::Image& broken, const check::Image& repaired) {
    for (const auto& [ino, inode] : repaired.inodes) {
      if (inode.uid == 0 && (inode.mode & 077) == 0) continue;
      const auto old = broken.inodes.find(ino);
      ASSERT_TRUE(old && old->mode == inode.mode && old->uid == inode.uid) << kKeys.inode(ino);
      for (const auto& [block, bytes] : bed_.contents(repaired, ino))
        EXPECT_TRUE(readable_.at(ino).contains(block)) << kKeys.inode(ino);
    }
  }

  // While the records of space are intact, even the data of lost inodes stays in some file.
  void expect_no_freed_data(const check::Image& repaired) {
    if (hit(kKeys.all("amap")) || hit(kKeys.all("arena")) || hit(kKeys.all("freed")) ||
        hit(kKeys.super()))
      return;
    const BlockSet kept = mapped_blocks(repaired, RandomFilesystem::kArenaBlocks);
    for (const meta::DeviceRange& run : bed_.fs.data().inside(BlockSet::kAll))
      EXPECT_EQ(kept.count(run), run.blocks) << run.block;
  }

  Bed& bed_;
  const KeyValues original_;
  std::set<std::string> damaged_;
  std::map<Ino, Bytes> readable_;  // after the damage
};

TEST(Fsck, RepairsRandomDamageDespiteCrashesAndCanBeUndone) {
  const char* chosen = std::getenv("ETCFS_FSCK_SEEDS");
  const std::string seeds = chosen != nullptr ? chosen : "1:200";
  const std::uint64_t first = std::stoull(seeds),
                      count = std::stoull(seeds.substr(seeds.find(':') + 1));
  for (std::uint64_t seed = first; seed < first + count && !HasFailure(); ++seed) {
    SCOPED_TRACE("ETCFS_FSCK_SEEDS=" + std::to_string(seed) + ":1");
    with_bed(seed, [](Bed& bed) { Trial(bed).run(); });
  }
}

TEST(Fsck, ADryRunPlansTheSameAndWritesNothing) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.inode(kRootIno), "garbage");
    const Revision before = bed.server.revision();
    ASSERT_EQ(bed.run(Mode::kDryRun), "");
    EXPECT_EQ(bed.server.revision(), before);
    EXPECT_FALSE(std::filesystem::exists(bed.options.undo_path));
    const auto actions = [&] {
      std::string text;
      for (const Action& action : bed.report.actions)
        text += std::string(action.code) + action.path + ' ';
      return text;
    };
    const std::string expected = "removed/ access-reset/ rebuilt rebuilt ";  // with a pending free
    EXPECT_EQ(actions(), expected);
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    EXPECT_EQ(actions(), expected);
  });
}

TEST(Fsck, KeepsUnknownKeys) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.all("future") + "x", "value");
    bed.set(kKeys.family_counter(), std::nullopt);
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    EXPECT_EQ(bed.dump().at(kKeys.all("future") + "x"), "value");
    EXPECT_EQ(bed.report.remaining.size(), 1u);
    EXPECT_FALSE(bed.marked());
  });
}

TEST(Fsck, ANodeThatJoinsDuringTheScanStopsTheRepair) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.family_counter(), std::nullopt);
    bed.options.on_plan = [&] { bed.set(kKeys.beat("new"), encode(meta::Beat{Epoch{1}})); };
    EXPECT_NE(bed.run(Mode::kRepair).find("became active"), std::string::npos);
    EXPECT_FALSE(bed.marked());
    EXPECT_FALSE(bed.dump().contains(kKeys.family_counter()));
  });
}

TEST(Fsck, ANodeWithALostHeartbeatMustBeFenced) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.arena(ArenaNo{2}), encode(meta::Arena{"left", Epoch{5}, 1}));
    EXPECT_TRUE(bed.refuses(Mode::kRepair, "--fenced left"));
    bed.options.fenced = {"left"};
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    EXPECT_EQ(image_of(bed.dump()).arenas.at(ArenaNo{2}).owner, "");
    EXPECT_EQ(image_of(bed.dump()).arenas.at(bed.fs.kUnsafeArena).owner, "moved");
    ASSERT_EQ(bed.run(Mode::kUndo), "");
    EXPECT_EQ(image_of(bed.dump()).epochs.at("left"), Epoch{6});
  });
}

TEST(Fsck, AnotherHostMustConfirmATakeover) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.family_counter(), std::nullopt);
    ASSERT_EQ(bed.run(Mode::kRepair, 1), "killed");
    EXPECT_TRUE(bed.marked());
    std::ofstream(bed.options.undo_path, std::ios::app) << "=a torn li";
    bed.options.owner = "there";
    EXPECT_TRUE(bed.refuses(Mode::kRepair, "started on here"));
    bed.options.take_over = true;
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    EXPECT_FALSE(bed.marked());
    ASSERT_EQ(bed.run(Mode::kUndo), "");
    EXPECT_FALSE(bed.dump().contains(kKeys.family_counter()));
  });
}

TEST(Fsck, ARepairThatWasTakenOverCommitsNothingMore) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.family_counter(), std::nullopt);
    bed.set(kKeys.arena(ArenaNo{0}), std::nullopt);
    bed.options.changes_per_txn = 1;
    bed.options.on_progress = [&](std::string_view phase, auto, auto) {
      if (phase == "writing keys") bed.set(meta::repair_key(kKeys), "1 there");
    };
    EXPECT_NE(bed.run(Mode::kRepair).find("took over"), std::string::npos);
    EXPECT_FALSE(bed.dump().contains(kKeys.arena(ArenaNo{0})));
    EXPECT_TRUE(bed.marked());
  });
}

TEST(Fsck, AnUndoFileFitsOnlyItsOwnState) {
  with_bed(1, [](Bed& bed) {
    bed.set(kKeys.family_counter(), std::nullopt);
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    for (const std::string& key : {kKeys.family_counter(), kKeys.seq("left")}) {
      const std::string value = bed.dump().at(key);
      bed.set(key, "garbage");
      EXPECT_TRUE(bed.refuses(Mode::kUndo, "does not fit"));
      EXPECT_TRUE(bed.refuses(Mode::kRepair, "another repair"));
      bed.set(key, value);
    }
    std::filesystem::resize_file(bed.options.undo_path, 100);
    EXPECT_TRUE(bed.refuses(Mode::kUndo, "does not fit"));
    std::ofstream(bed.options.undo_path) << "notes";
    EXPECT_TRUE(bed.refuses(Mode::kRepair, "not written by etcfsctl"));
  });
}

TEST(Fsck, InfersTheArenaSizeOnAnOldDevice) {
  with_bed(4, [](Bed& bed) {
    bed.set(kKeys.super(), std::nullopt);
    EXPECT_TRUE(bed.refuses(Mode::kRepair, "--rebuild-super"));
    bed.options.consent.rebuild_super = true;
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    EXPECT_EQ(image_of(bed.dump()).super->arena_blocks, bed.fs.kArenaBlocks);
    EXPECT_EQ(image_of(bed.dump()).super->incompatible_features, meta::kFeatureChecksums);
  });
}

TEST(Fsck, RewritesAWipedIdentityAcrossACrashAtEveryStep) {
  for (const std::uint64_t seed : {1, 4})
    for (int commits = 1; commits < 5; ++commits)
      with_bed(seed, [&](Bed& bed) {
        const std::string wiped(kBlockBytes, '\0');
        bed.set_first_block(wiped);
        EXPECT_TRUE(bed.refuses(Mode::kRepair, "--adopt-device"));
        bed.options.consent.adopt_device = true;
        bed.run(Mode::kRepair, commits);
        ASSERT_EQ(bed.run(Mode::kRepair), "");
        EXPECT_EQ(bed.report.remaining.size(), 0u);
        ASSERT_EQ(bed.run(Mode::kUndo), "");
        EXPECT_TRUE(bed.bytes_at(0) == wiped);
      });
}

TEST(Fsck, SalvagesExtentsBeyondTheSizeWithoutMapsAcrossACrashAtEveryStep) {
  for (const bool lose_arenas : {false, true})
    for (int commits = 1; commits < 12; ++commits)
      with_bed(1, [&](Bed& bed) {
        const check::Image good = image_of(bed.dump());
        const Ino file = bed.fs.names().back().ino;
        meta::Inode inode = good.inodes.at(file);
        inode.size = 0;
        bed.set(kKeys.inode(file), encode(inode));
        for (const auto& [key, value] : bed.dump())
          if (kKeys.parse_amap(key) || (lose_arenas && kKeys.parse_arena(key)))
            bed.set(key, commits % 2 == 0 ? Value("garbage") : std::nullopt);
        bed.options.changes_per_txn = 1;
        bed.network.latency_min = bed.network.latency_max =
            2ms;  // the kill precedes the next commit
        bed.run(Mode::kRepair, commits);
        ASSERT_EQ(bed.run(Mode::kRepair), "");
        const check::Image repaired = image_of(bed.dump());
        std::vector<Bytes> salvaged;
        for (const auto& [ino, record] : repaired.inodes)
          if (!ino.is_directory() && !good.inodes.contains(ino))
            salvaged.push_back(bed.contents(repaired, ino));
        EXPECT_TRUE(salvaged == std::vector<Bytes>{bed.contents(good, file)}) << commits;
      });
}

TEST(Fsck, LeavesCrossLinksAloneIfNoBlockIsFree) {
  with_bed(1, [](Bed& bed) {
    const check::Image image = image_of(bed.dump());
    for (const auto& [n, arena] : image.arenas)
      bed.set(kKeys.arena(n), encode(meta::Arena{"moved", Epoch{2}, arena.used_blocks}));
    const Ino file = bed.fs.names().back().ino, twin(kRootFamily, 99);
    bed.set(kKeys.inode(twin), encode(image.inodes.at(file)));
    ASSERT_EQ(bed.run(Mode::kRepair), "");
    ASSERT_FALSE(bed.report.remaining.empty());
    for (const auto& problem : bed.report.remaining)
      EXPECT_EQ(problem.finding.code, check::Code::kBlocksShared);
    for (const Ino ino : {file, twin})
      EXPECT_TRUE(bed.contents(image_of(bed.dump()), ino) == bed.contents(image, file));
  });
}

}  // namespace
}  // namespace etcfs::repair
