#include "meta/schema/scrub.h"

#include "base/metrics.h"
#include "check/check.h"
#include "cluster/scrub/map_history.h"
#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "volume/pins.h"

namespace etcfs::sim {
namespace {

using meta::ScrubPass;
using Codes = std::set<std::string>;
constexpr Nanos kDataInterval = 100s;
constexpr const char* kFreed = "the scrubber freed leaked blocks";

std::string blocks(std::size_t count, char fill) { return std::string(count * kBlockBytes, fill); }

Codes codes_of(const ScrubPass& pass) {
  Codes codes;
  for (const meta::ScrubFinding& finding : pass.findings) codes.insert(finding.code);
  return codes;
}

// An unmounted filesystem with a few files, and direct access to its records.
struct Bed {
  explicit Bed(Cluster& cluster) : c(cluster), keys(cluster.keys()) {
    Mount& m = c.mount("setup");
    for (const char* path : {"d", "d/sub"}) c.require(m.mkdir(path), "mkdir");
    for (const char* path : {"d/f", "d/g", "d/lost"}) m.put(path, blocks(3, 'x'));
    for (int i = 0; i < 30; ++i) m.put("d/sub/" + std::to_string(i), blocks(1, 's'));
    const File file = m.open("d/big", O_CREAT | O_RDWR);
    for (std::uint64_t i = 0; i < 80; ++i) c.require(m.write(file, i * kMiB, "b"), "write");
    m.close(file);
    big = file.ino;
    d = m.stat("d").ino;
    sub = m.stat("d/sub").ino;
    f = m.stat("d/f").ino;
    g = m.stat("d/g").ino;
    lost = m.stat("d/lost").ino;
    c.require(m.link("d/sub/0", "hard"), "link");
    c.require(m.unmount(), "unmount");
  }

  bool has(const std::string& key) const { return !c.etcd().range({key}, {})->kvs.empty(); }
  meta::KeyValue get(const std::string& key) const { return c.etcd().range({key}, {})->kvs.at(0); }
  void apply(const meta::KvOp& op) const { EXPECT_TRUE(c.etcd().txn({.success = {op}}).done()); }
  void put(const std::string& key, const std::string& value) const {
    apply(meta::PutOp{key, value});
  }
  void erase(const std::string& key) const { apply(meta::DeleteOp{key}); }
  meta::Inode inode(Ino ino) const { return *meta::decode_inode(get(keys.inode(ino)).value); }
  std::uint64_t block_of(Ino ino) const { return inode(ino).extents.at(0).device_block; }
  std::string extent_key(std::size_t index) const {  // of the two x/ records of `big`
    const std::string prefix = keys.extents_of(big);
    return c.etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs.at(index).key;
  }
  ArenaNo arena() const { return ArenaNo{static_cast<std::uint32_t>(block_of(f) / 4096)}; }
  void edit(Ino ino, const std::function<void(meta::Inode&)>& change) const {
    meta::Inode record = inode(ino);
    change(record);
    put(keys.inode(ino), meta::encode(record));
  }
  void leak_three_blocks() const {
    erase(keys.inode(lost));
    erase(keys.dirent(d, "lost"));
  }
  void restore(const std::vector<meta::KeyValue>& dump) const {
    apply(meta::DeleteOp{keys.prefix(), meta::prefix_end(keys.prefix())});
    for (const meta::KeyValue& kv : dump) put(kv.key, kv.value);
  }

  meta::ScrubState state() const {
    return meta::scrub_state_of(*c.etcd().range({meta::scrub_key(keys)}, {}));
  }
  ScrubPass current() const { return state().current.value_or(ScrubPass{}); }
  void request(const std::optional<ScrubPass>& pass) const {  // none: cancel
    rt::Group group(rt::Runtime::current());
    SimKv kv(c.etcd(), group);
    for (bool stored = false; !stored;) {
      meta::ScrubState next = state();
      next.current.reset();
      if (pass) next.begin(*pass);
      ++next.nonce;
      stored = meta::store_scrub_state(kv, keys, next, {}, rt::now() + 1s).has_value();
    }
  }
  ScrubPass finish() const {
    while (state().current) rt::sleep_for(20ms);
    return state().last.value_or(ScrubPass{});
  }
  ScrubPass scrub(const ScrubPass& pass = {}) const {
    request(pass);
    return finish();
  }
  void await(meta::ScrubStage stage) const {
    while (current().stage != stage) rt::sleep_for(10ms);
  }

  Cluster& c;
  const meta::Keys& keys;
  Ino d, sub, f, g, lost, big;
};

void scrub_scenario(const std::function<void(Bed&)>& script, std::uint64_t seed = 1,
                    Nanos interval = 0s) {
  const auto configure = [interval](daemon::NodeConfig& config) {
    config.scrub = cluster::scrub::Options{.interval = interval,
                                           .key_rate = 2000,
                                           .page_keys = 4,
                                           .checkpoint_interval = 100ms,
                                           .data_interval = kDataInterval};
  };
  scenario({.seed = seed, .configure = configure}, [&](Cluster& cluster) {
    Bed bed(cluster);
    script(bed);
  });
}

using Damage = std::pair<const char*, void (*)(Bed&)>;

std::vector<Damage> tree_damage() {
  return {
      {"record-corrupt", [](Bed& b) { b.put(b.keys.inode(b.f), "\xff"); }},
      {"record-corrupt", [](Bed& b) { b.put(b.keys.dirent(b.d, "f"), "\xff"); }},
      {"key-unknown", [](Bed& b) { b.put(b.keys.all("i") + "zz", ""); }},
      {"entry-without-inode", [](Bed& b) { b.erase(b.keys.inode(b.f)); }},
      {"entry-no-directory", [](Bed& b) { b.erase(b.keys.inode(b.sub)); }},
      {"inode-without-entry", [](Bed& b) { b.erase(b.keys.dirent(b.d, "f")); }},
      {"link-count", [](Bed& b) { b.edit(b.f, [](auto& i) { i.nlink = 2; }); }},
      {"link-count", [](Bed& b) { b.edit(b.d, [](auto& i) { i.nlink = 2; }); }},
      {"directory-parent", [](Bed& b) { b.edit(b.sub, [](auto& i) { i.parent = kRootIno; }); }},
      {"cookie-range", [](Bed& b) { b.edit(b.d, [](auto& i) { --i.next_cookie; }); }},
      {"cookie-duplicate",
       [](Bed& b) { b.put(b.keys.dirent(b.d, "z"), b.get(b.keys.dirent(b.d, "f")).value); }},
      {"birth-bound", [](Bed& b) { b.edit(b.sub, [](auto& i) { i.birth_bound = 29; }); }},
      {"orphan-linked", [](Bed& b) { b.put(b.keys.orphan(b.f), ""); }},
      {"epoch-unknown",
       [](Bed& b) { b.put(b.keys.hold(b.f, "nobody"), meta::encode_hold(Epoch{1})); }},
      {"family-beyond-counter",
       [](Bed& b) { b.put(b.keys.family_counter(), meta::encode_family_counter(Family{2})); }},
      {"directory-cycle",
       [](Bed& b) {
         b.put(b.keys.dirent(b.sub, "d"), b.get(b.keys.dirent(kRootIno, "d")).value);
         b.erase(b.keys.dirent(kRootIno, "d"));
         b.edit(b.d, [&](auto& i) { i.parent = b.sub; });
       }},
  };
}

// Release 0.2 stores no block count that would reveal the loss.
void erase_uncounted_extents(Bed& b, std::size_t record) {
  b.edit(b.big, [](auto& i) { i.external_blocks = 0; });
  b.erase(b.extent_key(record));
}

std::vector<Damage> space_damage() {
  return {
      {"record-corrupt", [](Bed& b) { b.put(b.extent_key(1), "\xff"); }},
      {"block-count", [](Bed& b) { b.erase(b.extent_key(1)); }},
      {"map-leak", [](Bed& b) { erase_uncounted_extents(b, 0); }},
      {"map-leak", [](Bed& b) { erase_uncounted_extents(b, 1); }},
      {"extents-without-inode", [](Bed& b) { b.erase(b.keys.inode(b.big)); }},
      {"extent-beyond-size", [](Bed& b) { b.edit(b.big, [](auto& i) { i.size = 1; }); }},
      {"extent-past-device",
       [](Bed& b) { b.edit(b.f, [](auto& i) { i.extents[0].device_block = kGiB; }); }},
      {"blocks-shared",
       [](Bed& b) { b.edit(b.f, [&](auto& i) { i.extents = b.inode(b.g).extents; }); }},
      {"blocks-shared",
       [](Bed& b) {
         b.put(b.keys.freed(b.arena(), "x.r"), meta::encode_freed({{b.block_of(b.f), 1}}));
       }},
      {"map-missing", [](Bed& b) { b.erase(b.keys.amap(b.arena(), 0)); }},
      {"arena-free", [](Bed& b) { b.erase(b.keys.arena(b.arena())); }},
  };
}

void expect_same_codes_as_check(const std::vector<Damage>& cases) {
  for (const Damage& damage : cases) {
    SCOPED_TRACE(damage.first);
    scrub_scenario([&](Bed& b) {
      const auto intact = b.c.etcd().dump();
      Mount& a = b.c.mount("a");
      b.leak_three_blocks();
      damage.second(b);
      Codes expected;
      for (const check::Finding& finding : check::check_all(*check::load_image(a.kv(), b.keys)))
        expected.emplace(check::code_name(finding.code));
      b.c.errors().expect(kDamage);
      if (expected.contains("map-missing")) b.c.errors().expect(kQuarantined);
      const ScrubPass pass = b.scrub();
      EXPECT_TRUE(expected.contains(damage.first));
      EXPECT_EQ(codes_of(pass), expected);
      EXPECT_EQ(pass.reclaimed_bytes, 0U);
      b.c.require(a.unmount(), "unmount");
      b.restore(intact);
    });
  }
}

TEST(Scrub, FindsTreeDamageAndFreesNothing) { expect_same_codes_as_check(tree_damage()); }
TEST(Scrub, FindsSpaceDamageAndFreesNothing) { expect_same_codes_as_check(space_damage()); }

// The writer keeps changing the leak's map chunk, and etcd keeps under a second of history.
TEST(Scrub, FreesExactlyTheLeakBesideWriters) {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    scrub_scenario(
        [](Bed& b) {
          b.leak_three_blocks();
          b.c.errors().expect(kFreed);
          const std::array<Mount*, 2> nodes{&b.c.mount("a"), &b.c.mount("b")};
          b.request(ScrubPass{.key_rate = 300});
          std::deque<Revision> history(10, b.c.etcd().revision());
          for (int i = 0; b.state().current; ++i) {
            Mount& m = *nodes[i / 20 % 2];
            m.put("d/g", blocks(1 + i % 4, 'g'));
            if (i < 30)
              b.c.require(m.rename("d/sub/" + std::to_string(i), "m" + std::to_string(i)), "mv");
            b.c.require(m.syncfs(), "syncfs");
            history.push_back(b.c.etcd().revision());
            EXPECT_TRUE(b.c.etcd().compact(history.front()));
            history.pop_front();
            rt::sleep_for(50ms);
          }
          EXPECT_EQ(codes_of(b.finish()), Codes{});
          EXPECT_EQ(b.finish().reclaimed_bytes, 3 * kBlockBytes);
          EXPECT_EQ(nodes[0]->get("d/f"), blocks(3, 'x'));
        },
        seed);
  }
}

TEST(Scrub, FreesOnceWhenRequestsAndRepliesAreLost) {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    scrub_scenario(
        [](Bed& b) {
          b.leak_three_blocks();
          b.c.errors().expect(kFreed);
          b.c.mount("a").kv().set_options({.lose_request = 300, .lose_reply = 1500, .late = 500});
          EXPECT_EQ(b.scrub().reclaimed_bytes, 3 * kBlockBytes);
          EXPECT_EQ(b.scrub().reclaimed_bytes, 0U);
        },
        seed);
  }
}

TEST(Scrub, KeepsBlocksThatTheOwnerHoldsForFree) {
  scrub_scenario([](Bed& b) {
    Mount& a = b.c.mount("a");
    b.c.require(a.unlink("d/g"), "unlink");  // makes the node take the arena
    rt::sleep_for(2s);
    const meta::KeyValue map = b.get(b.keys.amap(b.arena(), 0));
    const meta::KeyValue summary = b.get(b.keys.arena(b.arena()));
    meta::Arena arena = *meta::decode_arena(summary.value);
    EXPECT_EQ(arena.owner, "a");
    ++arena.used_blocks;
    b.put(summary.key, meta::encode(arena));
    b.put(map.key, meta::encode_amap(meta::decode_amap(map.value)->replace(500, 1, "\1")));
    b.c.errors().expect(kDamage);
    const ScrubPass pass = b.scrub();
    EXPECT_EQ(codes_of(pass), Codes{"map-leak"});
    EXPECT_EQ(pass.reclaimed_bytes, 0U);
    b.put(map.key, map.value);
    b.put(summary.key, summary.value);
  });
}

TEST(Scrub, QuarantinesAnArenaThatItsOwnerReleasesAfterThePass) {
  scrub_scenario([](Bed& b) {
    const auto intact = b.c.etcd().dump();
    b.erase(b.keys.amap(b.arena(), 0));
    b.put(b.keys.arena(b.arena()), meta::encode(meta::Arena{"setup", Epoch{1}}));
    Mount& a = b.c.mount("a");
    b.c.errors().expect(kDamage);
    EXPECT_EQ(codes_of(b.scrub()), Codes{"map-missing"});
    b.c.errors().expect(kQuarantined);
    b.erase(b.keys.arena(b.arena()));
    rt::sleep_for(5s);
    b.c.require(a.unmount(), "unmount");
    b.restore(intact);
  });
}

TEST(Scrub, BlocksThatWaitInFreedAreNoLeak) {
  scrub_scenario([](Bed& b) {
    b.c.mount("a");
    b.put(b.keys.freed(b.arena(), "a.0000000000000001.0000000000000009.r"),
          meta::encode_freed({{b.block_of(b.lost), 3}}));
    b.leak_three_blocks();
    const ScrubPass pass = b.scrub();
    EXPECT_EQ(pass.finding_count + pass.reclaimed_bytes, 0U);
  });
}

TEST(Scrub, ABitThatWasClearedAndSetAgainIsNotStable) {
  scrub_scenario([](Bed& b) {
    const meta::Guard guard(b.keys, "a", Epoch{1});
    const cluster::scrub::Options options;
    cluster::scrub::Job job(b.c.mount("a").kv(), b.keys, guard, options, {});
    cluster::scrub::MapHistory history(job);
    history.start();
    const Revision base = b.c.etcd().revision();
    const meta::KeyValue map = b.get(b.keys.amap(b.arena(), 0));
    std::string bytes = *meta::decode_amap(map.value);
    bytes[1] ^= 2;
    b.put(map.key, map.value);
    b.put(map.key, meta::encode_amap(bytes));
    b.put(map.key, map.value);
    rt::sleep_for(1s);
    EXPECT_TRUE(*history.stable_bits(b.get(map.key), base) ==
                cluster::scrub::Bits().set().reset(9));
    meta::KeyValue unseen = b.get(map.key);
    ++unseen.version;
    EXPECT_TRUE(history.stable_bits(unseen, base)->none());
    b.erase(map.key);
    b.put(map.key, map.value);
    EXPECT_TRUE(history.stable_bits(b.get(map.key), base)->none());
  });
}

TEST(Scrub, AnotherNodeResumesAtTheCheckpoint) {
  for (const bool lose_journal : {false, true}) {
    scrub_scenario([&](Bed& b) {
      Mount& a = b.c.mount("a");
      const std::uint64_t whole = b.scrub().keys;
      b.request(ScrubPass{.key_rate = 100});
      b.await(meta::ScrubStage::kEntries);
      b.c.mount("b");
      EXPECT_EQ(b.current().claims, 1U);
      const std::uint64_t parts = b.current().journal_parts;
      a.crash();
      if (lose_journal) b.erase(meta::scrub_journal_key(b.keys, 1));
      const ScrubPass pass = b.finish();
      EXPECT_EQ(pass.node, "b");
      EXPECT_EQ(pass.finding_count, 0U);
      EXPECT_EQ(pass.keys < whole + parts + pass.inodes, !lose_journal);  // no inode is read twice
      EXPECT_FALSE(b.has(meta::scrub_journal_key(b.keys, 0)));
    });
  }
}

TEST(Scrub, AFindingSurvivesTheDeathOfItsFinder) {
  scrub_scenario([](Bed& b) {
    b.edit(b.f, [](auto& i) { i.rdev = 1; });
    Mount& a = b.c.mount("a");
    b.request(ScrubPass{.key_rate = 100});
    b.await(meta::ScrubStage::kEntries);
    b.c.mount("b");
    a.crash();
    b.c.errors().expect(kDamage);
    EXPECT_EQ(b.finish().findings.at(0).path, "/d/f");
    b.edit(b.f, [](auto& i) { i.rdev = 0; });
  });
}

TEST(Scrub, ACancelledPassFreesNothing) {
  scrub_scenario([](Bed& b) {
    b.leak_three_blocks();
    b.c.mount("a");
    b.request(ScrubPass{});
    b.await(meta::ScrubStage::kVerifying);
    b.request(std::nullopt);
    rt::sleep_for(10s);
    EXPECT_FALSE(b.state().last);
    b.c.errors().expect(kFreed);
    EXPECT_EQ(b.scrub().reclaimed_bytes, 3 * kBlockBytes);
  });
}

TEST(Scrub, ReclaimsUnusedOrphansAndRecordsOfDeadEpochs) {
  scrub_scenario([](Bed& b) {
    Mount& a = b.c.mount("a");
    b.c.mount("b");
    const File open = a.open("d/sub/1", O_RDONLY);
    b.c.require(a.unlink("d/sub/1"), "unlink");
    rt::sleep_for(5s);  // for the cleanup that follows a join
    const Ino orphan(Family{100}, 1);
    const Ino other(Family{101}, 1);
    b.put(b.keys.inode(orphan), meta::encode(meta::Inode{.mode = S_IFREG}));
    b.put(b.keys.orphan(orphan), "");
    b.put(b.keys.hold(other, "setup"), meta::encode_hold(Epoch{1}));
    b.put(b.keys.space_want("setup"), meta::encode(meta::SpaceWant{Epoch{1}, 1}));
    b.put(b.keys.plock(b.f), meta::encode(meta::AdvisoryLocks{.held = {{"setup", Epoch{1}}}}));
    const std::string marks = b.keys.grant(other.family(), "setup", Epoch{1}, UINT64_MAX);
    b.put(marks, meta::encode(meta::LockRecord{.in_place = {{1, 1, meta::LockMode::kExclusive}}}));
    b.put(b.keys.lock(other.family(), "setup", Epoch{1}),
          meta::encode(meta::LockRecord{meta::LockMode::kShared}));
    const ScrubPass pass = b.scrub();
    EXPECT_EQ(pass.reclaimed_orphans, 1U);
    EXPECT_EQ(pass.reclaimed_records, 4U);
    EXPECT_FALSE(b.has(b.keys.inode(orphan)));
    EXPECT_TRUE(b.has(marks));
    EXPECT_EQ(a.read(open, 0, 1), "s");
    a.close(open);
  });
}

TEST(Scrub, NamesTheFilesOnBadMedia) {
  scrub_scenario([](Bed& b) {
    Mount& a = b.c.mount("a");
    b.c.require(a.rename("d/g", "d/sub/moved"), "rename");
    b.c.require(a.syncfs(), "syncfs");
    a.device().fail_reads(1);  // a transient error is no finding
    EXPECT_EQ(b.scrub({.read_data = true}).read_bytes, (9 + 30 + 80) * kBlockBytes);
    a.device().make_unreadable(b.block_of(b.g) + 2);
    a.device().make_unreadable(
        meta::decode_extents(b.get(b.extent_key(1)).value)->at(0).device_block);
    b.c.errors().expect(kDamage);
    const ScrubPass pass = b.scrub({.read_data = true});
    ASSERT_EQ(pass.finding_count, 2U);
    EXPECT_EQ(pass.findings[0].path, "/d/sub/moved");
    EXPECT_TRUE(pass.findings[0].message.starts_with("cannot read file offset 8192 "));
    EXPECT_EQ(pass.findings[1].path, "/d/big");
  });
}

// Writes the records of volumes directly, so that they stay in the middle of their jobs.
struct VolumeBed {
  static constexpr SnapshotId kSnapshot = meta::kFirstSnapshot;
  static constexpr std::uint64_t kRetainedBlock = 4000;  // in the arena of the files

  // A snapshot pins d/f and one deleted block. Its manifest takes the blocks of d/lost.
  explicit VolumeBed(Bed& bed) : b(bed), keys(bed.keys) {
    b.put(keys.manifest_part(kSnapshot, 0), meta::encode_freed({{b.block_of(b.lost), 3}}));
    b.leak_three_blocks();
    block::BlockSet pinned;
    pinned.add({b.block_of(b.f), 3});
    pinned.add({retained(), 1});
    for (const meta::PutOp& op : volume::pin_records(keys, 4096, kSnapshot, pinned)) b.apply(op);
    b.put(keys.snapshot(kSnapshot), encode(meta::Snapshot{.name = "snap", .families = 1}));
    b.put(keys.snapshot_name({}, "snap"), meta::encode_number(kSnapshot.v));
    b.put(keys.snapshot_counter(), meta::encode_number(kSnapshot.v - 1));
  }
  std::uint64_t retained() const { return b.arena().v * 4096 + kRetainedBlock; }

  // Its owner's epoch never ends, and it does nothing.
  static std::string job(std::uint64_t families = 0) {
    return encode(meta::Job{.owner = "setup", .owner_epoch = Epoch{2}, .families = families});
  }

  // Starts a volume with one file.
  VolumeId load(const std::vector<meta::Extent>& extents) const {
    const VolumeId id = *meta::decode_family_counter(b.get(b.keys.family_counter()).value);
    b.put(b.keys.family_counter(), meta::encode_family_counter(Family{id.v + 1}));
    b.put(keys.job(meta::JobKind::kLoad, id), job(1));
    b.put(b.keys.dirent(Ino(id, 0), "file"), encode(meta::Dirent{Ino(id, 1), 8, 16}));
    b.put(b.keys.inode(Ino(id, 0)), encode(meta::Inode{.mode = S_IFDIR,
                                                       .nlink = 2,
                                                       .parent = kRootIno,
                                                       .birth_family = id,
                                                       .birth_bound = 2,
                                                       .next_cookie = 17,
                                                       .volume = id}));
    b.put(b.keys.inode(Ino(id, 1)),
          encode(meta::Inode{
              .mode = S_IFREG, .nlink = 1, .size = kMiB, .extents = extents, .volume = id}));
    return id;
  }

  // One transaction finishes the load, together with `ops`. The volume is removed at once.
  void publish(VolumeId id, std::int64_t blocks, SnapshotId origin,
               std::vector<meta::KvOp> ops = {}, std::int64_t metadata = 0) const {
    const auto put = [&ops](std::string key, std::string value) {
      ops.emplace_back(meta::PutOp{std::move(key), std::move(value)});
    };
    const auto kind = metadata == 0 ? meta::MetadataLimit::kUncounted : meta::MetadataLimit::kFixed;
    put(keys.volume(id),
        encode(meta::Volume{
            .name = "v", .parent = kRootIno, .origin = origin, .metadata_limit = kind}));
    put(keys.family_block(id, id), meta::encode_number(1));
    put(keys.folded_usage(id), encode(meta::Amount{blocks, 2, metadata}));
    put(keys.job(meta::JobKind::kReclaim, id), job());
    if (origin != SnapshotId{}) put(keys.clone(origin, id), "");
    ops.emplace_back(meta::DeleteOp{keys.job(meta::JobKind::kLoad, id)});
    EXPECT_TRUE(b.c.etcd().txn({.success = std::move(ops)}).done());
  }

  VolumeId clone() const {
    const VolumeId id = load({{0, b.block_of(b.f), 3, meta::Extent::kBorrowed},
                              {3, retained(), 1, meta::Extent::kBorrowed}});
    publish(id, 4, kSnapshot, {}, 2 * 192 + 100 + 2 * 32);
    return id;
  }

  Bed& b;
  const meta::VolumeKeys keys;
};

TEST(Scrub, SnapshotsClonesAndUnfinishedJobsAreNoFinding) {
  scrub_scenario([](Bed& b) {
    const VolumeBed volumes(b);
    volumes.clone();
    const VolumeId loading = volumes.load(b.inode(b.g).extents);
    b.erase(b.keys.inode(Ino(loading, 0)));
    b.c.mount("a");
    const ScrubPass pass = b.scrub();
    EXPECT_EQ(codes_of(pass), Codes{});
    EXPECT_EQ(pass.reclaimed_bytes, 0U);
  });
}

TEST(Scrub, AChainMemberWithoutASnapshotIsAFinding) {
  scrub_scenario([](Bed& b) {
    const VolumeBed volumes(b);
    b.put(volumes.keys.chain_member({}, VolumeBed::kSnapshot), "");
    b.c.mount("a");
    EXPECT_EQ(codes_of(b.scrub({})), Codes{});
    const std::string stray = volumes.keys.chain_member({}, SnapshotId{VolumeBed::kSnapshot.v - 1});
    b.put(stray, "");
    b.c.errors().expect(kDamage);
    EXPECT_EQ(codes_of(b.scrub({})), Codes{"snapshot-missing"});
    b.erase(stray);
  });
}

// The scan sees neither the old owner of the block nor, among its families, the new one.
TEST(Scrub, BlocksThatARestoreTakesOverDuringTheScanAreNoLeak) {
  for (const bool load_first : {false, true})
    scrub_scenario([&](Bed& b) {
      const VolumeBed volumes(b);
      const Ino staged = meta::decode_dirent(b.get(b.keys.dirent(b.sub, "29")).value)->ino;
      meta::Inode emptied = b.inode(staged);
      const std::vector<meta::Extent> extents = std::exchange(emptied.extents, {});
      VolumeId id = load_first ? volumes.load(extents) : VolumeId{};
      b.c.mount("a");
      b.request(ScrubPass{.key_rate = 100});
      while (b.current().base == Revision{}) rt::sleep_for(10ms);
      if (!load_first) id = volumes.load(extents);
      volumes.publish(id, 1, {}, {meta::PutOp{b.keys.inode(staged), encode(emptied)}});
      while (b.state().current) {
        EXPECT_NE(b.current().stage, meta::ScrubStage::kVerifying);
        rt::sleep_for(50ms);
      }
      EXPECT_EQ(b.finish().finding_count + b.finish().reclaimed_bytes, 0U);
    });
}

TEST(Scrub, FindsDamageOfVolumesAndFreesNothing) {
  using Harm = void (*)(const VolumeBed&, VolumeId);
  const std::vector<std::pair<Codes, Harm>> cases{
      {{"volume-usage"},
       [](const VolumeBed& v, VolumeId id) { v.b.erase(v.keys.folded_usage(id)); }},
      {{"volume-usage"},
       [](const VolumeBed& v, VolumeId id) {
         v.b.put(v.keys.folded_usage(id), encode(meta::Amount{4, 2, 1}));
       }},
      {{"clone-key"},
       [](const VolumeBed& v, VolumeId id) { v.b.erase(v.keys.clone(v.kSnapshot, id)); }},
      {{"volume-lineage"},
       [](const VolumeBed& v, VolumeId id) {
         meta::Volume record = *meta::decode_volume(v.b.get(v.keys.volume(id)).value);
         record.lineage = VolumeId{id.v - 1};
         v.b.put(v.keys.volume(id), encode(record));
       }},
      {{"volume-root", "inode-without-entry"},
       [](const VolumeBed& v, VolumeId id) { v.b.erase(v.keys.job(meta::JobKind::kReclaim, id)); }},
      {{"snapshot-damaged", "map-leak"},
       [](const VolumeBed& v, VolumeId) { v.b.erase(v.keys.manifest_part(v.kSnapshot, 0)); }},
      {{"blocks-shared"},
       [](const VolumeBed& v, VolumeId) {
         v.b.put(v.keys.manifest_part(v.kSnapshot, 1),
                 meta::encode_freed({{v.b.block_of(v.b.g), 1}}));
       }},
      {{"job-invalid", "link-count", "map-leak"}, [](const VolumeBed& v, VolumeId) {
         v.b.put(v.keys.job(meta::JobKind::kLoad, v.b.sub.family()), v.job(1));
       }}};
  for (const auto& [codes, harm] : cases)
    scrub_scenario([&](Bed& b) {
      const VolumeBed volumes(b);
      const VolumeId id = volumes.clone();
      const auto intact = b.c.etcd().dump();
      harm(volumes, id);
      Mount& a = b.c.mount("a");
      b.c.errors().expect(kDamage);
      const ScrubPass pass = b.scrub();
      EXPECT_EQ(codes_of(pass), codes);
      EXPECT_EQ(pass.reclaimed_bytes, 0U);
      b.c.require(a.unmount(), "unmount");
      b.restore(intact);
    });
}

TEST(Scrub, NamesTheSnapshotOnBadMedia) {
  scrub_scenario([](Bed& b) {
    Mount& a = b.c.mount("a");
    const SnapshotId id =
        a.control({.operation = meta::ControlOperation::kCreateSnapshot, .name = "snap"})
            .snapshots.at(0)
            .id;
    a.device().make_unreadable(b.block_of(b.g));
    b.c.require(a.unlink("d/g"), "unlink");
    b.c.require(a.syncfs(), "syncfs");
    b.c.errors().expect(kDamage);
    const auto only_path = [&b] {
      const ScrubPass pass = b.scrub({.read_data = true});
      EXPECT_EQ(pass.finding_count, 1U);
      return pass.findings.at(0).path;
    };
    EXPECT_EQ(only_path(), "/.etcfs-backups/snap/d/g");
    const auto damage_copy = [&](std::uint64_t part) {
      const auto place =
          meta::decode_freed(b.get(meta::VolumeKeys(b.keys).manifest_part(id, part)).value);
      b.c.disk().flip_bit(place->at(0).block + (part == 0 ? 1 : 0), 100);  // after the token
    };
    damage_copy(0);
    EXPECT_EQ(only_path(), "/.etcfs-backups/snap/d/g");
    for (const std::uint64_t part : {1, 2}) damage_copy(part);  // the pass has added the last one
    EXPECT_EQ(only_path(), "/.etcfs-backups/snap");
  });
}

// As in a replica, no live file is read that has the damaged block.
TEST(Scrub, ContinuesWithinASnapshotOnAnotherNodeAndInItsSuccessor) {
  scrub_scenario([](Bed& b) {
    using Operation = meta::ControlOperation;
    Mount& a = b.c.mount("a");
    const auto old =
        a.control({.operation = Operation::kCreateSnapshot, .name = "old"}).snapshots.at(0);
    b.request(ScrubPass{.read_data = true,
                        .data_rate = 16 * kKiB,
                        .stage = meta::ScrubStage::kData,
                        .cursor = "~"});
    while (b.current().cursor_block == 0) rt::sleep_for(10ms);  // within d/big
    b.c.require(a.control({.operation = Operation::kCreateSnapshot, .name = "new"}).error,
                "create");
    b.c.require(a.control({.operation = Operation::kRemoveSnapshot, .snapshot = old.id}).error,
                "remove");
    b.c.require(a.unmount(), "unmount");
    b.c.disk().flip_bit(b.block_of(b.f), 0);  // behind the cursor
    b.c.disk().flip_bit(meta::decode_extents(b.get(b.extent_key(1)).value)->back().device_block, 0);
    b.c.errors().expect(kDamage);
    b.c.mount("b");
    const ScrubPass pass = b.finish();
    ASSERT_EQ(pass.finding_count, 1U);
    EXPECT_EQ(pass.findings[0].path, "/.etcfs-backups/new/d/big");
  });
}

TEST(Scrub, BlocksThatChangeOwnerDuringThePassAreNoFinding) {
  scrub_scenario([](Bed& b) {
    Mount& a = b.c.mount("a");
    b.request(ScrubPass{.read_data = true, .data_rate = 4 * kKiB});
    while (b.current().read_bytes == 0) rt::sleep_for(10ms);
    const std::uint64_t freed = b.block_of(b.g);
    a.put("d/g", "new");
    b.c.require(a.syncfs(), "syncfs");
    b.c.disk().flip_bit(freed + 1, 0);
    EXPECT_EQ(codes_of(b.finish()), Codes{});
  });
}

TEST(Scrub, VerifiesDataOnItsOwnScheduleAndKeepsTheResult) {
  scrub_scenario(
      [](Bed& b) {
        b.c.disk().flip_bit(b.block_of(b.g), 0);
        b.c.mount("a");
        rt::sleep_for(kDataInterval);
        EXPECT_FALSE(b.state().last_data);
        b.c.errors().expect(kDamage);
        rt::sleep_for(70s);
        EXPECT_FALSE(b.finish().read_data);
        EXPECT_EQ(codes_of(b.state().last_data.value_or(ScrubPass{})), Codes{"checksum-error"});
        EXPECT_EQ(metrics::value(metrics::Gauge::kScrubDamagedFiles), 1U);
      },
      1, 20s);
}

TEST(Scrub, KeepsToItsIntervalAndRates) {
  scrub_scenario(
      [](Bed& b) {
        b.c.mount("a");
        b.c.mount("b");
        rt::sleep_for(70s);
        EXPECT_EQ(b.state().passes, 3U);
        EXPECT_EQ(std::int64_t(metrics::value(metrics::Gauge::kScrubLastCompleted)),
                  b.finish().completed_ms / 1000);
        const ScrubPass slow = b.scrub({.key_rate = 20});
        EXPECT_GE(slow.completed_ms - slow.started_ms, std::int64_t(slow.keys * 1000 / 20));
        const ScrubPass data = b.scrub({.read_data = true, .data_rate = 128 * kKiB});
        EXPECT_GE(data.completed_ms - data.started_ms, std::int64_t(data.read_bytes / 128));
      },
      1, 20s);
}

}  // namespace
}  // namespace etcfs::sim
