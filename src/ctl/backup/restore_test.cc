#include "ctl/backup/restore.h"

#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <cstring>
#include <sstream>

#include "block/stamps/device_check.h"
#include "check/check.h"
#include "ctl/backup/health.h"
#include "ctl/backup/records.h"
#include "ctl/mkfs_etcd.h"
#include "meta/schema/features.h"
#include "meta/schema/scrub.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "tests/fixtures/tables.h"
#include "volume/catalog.h"

namespace etcfs::ctl::backup {
namespace {

const meta::Keys kKeys{"t"};
const meta::VolumeKeys kVolumeKeys{kKeys};
const OnProgress kSilent = [](auto, auto, auto) {};
constexpr std::uint64_t kDeviceBlocks = 5 * 4096 + 100, kTokenBlock = 9000;
constexpr VolumeId kClone{100}, kRewrittenClone{200};
constexpr SnapshotId kOrigin = meta::kFirstSnapshot, kId{kOrigin.v - 10};

// A tree with a fragmented file, one across arenas, one that has lost all its external extents, a
// clone that borrows blocks 50 to 69 and one that borrows nothing any more.
std::string make_manifest(std::uint32_t empty_files, bool lose_an_inode = false) {
  const meta::Keys& keys = volume::manifest_keys();
  const meta::VolumeKeys volume_keys(keys);
  tables::Records records;
  std::map<Ino, meta::Inode> inodes;
  const auto add = [&](Ino parent, const std::string& name, Ino ino,
                       std::vector<meta::Extent> extents = {}) {
    meta::Inode& inode = inodes[ino];
    if (ino.is_directory())
      inode = {.mode = S_IFDIR | 0755,
               .nlink = 2,
               .parent = parent,
               .birth_family = ino.family(),
               .birth_bound = 9000,
               .next_cookie = 16};
    else
      inode = {.mode = S_IFREG | 0644, .nlink = 1, .size = kGiB, .extents = std::move(extents)};
    inode.volume = ino.family() == kRootFamily ? VolumeId{} : ino.family();
    if (ino == parent) return;
    inodes[parent].nlink += ino.is_directory();
    records[keys.dirent(parent, name)] =
        meta::encode(meta::Dirent{ino, inode.mode >> 12, inodes[parent].next_cookie++});
    for (const auto& [chunk, value] : volume::split_extents(inode, meta::kKnownFeatures))
      records[meta::extents_key(keys, ino, chunk)] = value;
  };
  std::vector<meta::Extent> fragments;
  for (std::uint64_t i = 0; i < 70; ++i) fragments.push_back({300 * i, 1000 + 2 * i, 1});
  add(kRootIno, "", kRootIno);
  add(kRootIno, "fragmented", {kRootFamily, 1}, fragments);
  add(kRootIno, "across", {kRootFamily, 2}, {{0, 50, 10}, {10, 4000, 200}});
  add(kRootIno, "hole", {kRootFamily, 3});
  inodes[{kRootFamily, 3}].external_extents = true;
  for (std::uint32_t i = 0; i < empty_files; ++i)
    add(kRootIno, std::to_string(i), {kRootFamily, 4 + i});
  for (const VolumeId id : {kClone, kRewrittenClone}) {
    const std::string name = fmt::format("v{}", id.v);
    add(kRootIno, name, {id, 0});
    records[volume_keys.volume(id)] = meta::encode(meta::Volume{name, kRootIno, {}, kOrigin});
    records[volume_keys.family_block(id, id)] = encode(meta::VolumeFamilies{10, 5});
  }
  add({kClone, 0}, "f", {kClone, 1},
      {{0, 50, 20, meta::Extent::kBorrowed}, {20, kDeviceBlocks - 3, 3}});

  if (lose_an_inode) inodes.erase({kRootFamily, 2});
  std::string bytes;
  volume::ManifestWriter writer(tables::sink_to(bytes));
  for (const auto& [ino, inode] : inodes) records[keys.inode(ino)] = meta::encode(inode);
  for (const auto& [key, value] : records) {
    const std::optional<Ino> ino = keys.parse_inode(key);
    EXPECT_TRUE(ino ? writer.add_inode(*ino, inodes[*ino]) : writer.add(key, value));
  }
  EXPECT_TRUE(writer.finish());
  return bytes;
}

Header make_header() {
  return {.fs_name = "t",
          .super = {.uuid = std::string(16, 'u'),
                    .arena_blocks = 4096,
                    .device_blocks = kDeviceBlocks,
                    .identity_hash = std::string(32, 'h'),
                    .incompatible_features = meta::kKnownFeatures},
          .id = kId,
          .snapshot = {.name = "backup",
                       .created = 1000,
                       .families = 3,
                       .token_hash = block::sha256(std::string(kBlockBytes, 't'))},
          .blocks = {{kTokenBlock, 2}, {8180, 100}},
          .epochs = {{"a", Epoch{5}}},
          .next_family = Family{8194},
          .next_snapshot = SnapshotId{kId.v - 3}};
}

std::string make_file(Header header, const std::string& manifest) {
  header.snapshot.manifest_bytes = manifest.size();
  std::string file;
  EXPECT_TRUE(write_backup(header, tables::source_of(manifest), tables::sink_to(file), kSilent));
  return file;
}

Result<void> verify_file(const std::string& file) {
  ETCFS_TRY(const Backup backup, read_backup(tables::source_of(file), file.size()));
  return verify(backup, kSilent);
}

TEST(BackupFile, EveryChangeAndTruncationIsDetected) {
  const std::string file = make_file(make_header(), make_manifest(0));
  ASSERT_TRUE(verify_file(file));
  for (std::size_t at = 0; at < file.size(); ++at) {
    std::string changed = file;
    changed[at] = static_cast<char>(changed[at] ^ 1 << at % 8);
    ASSERT_FALSE(verify_file(changed)) << at;
    const Result<void> cut = verify_file(file.substr(0, at));
    ASSERT_FALSE(cut) << at;
    ASSERT_TRUE(at < 8 || cut.message().starts_with("is truncated")) << cut.message();
  }
  EXPECT_FALSE(verify_file(file + '\0'));
}

TEST(BackupFile, UnknownFeaturesNeedALaterRelease) {
  Header header = make_header();
  header.super.incompatible_features |= std::uint64_t{1} << 40;
  const Result<void> verified = verify_file(make_file(header, make_manifest(0)));
  EXPECT_EQ(verified.error(), Reason::kNotSupported);
  EXPECT_EQ(verified.message(), "needs a later release of etcfsctl");
}

TEST(BackupFile, ContradictionsAreRefused) {
  std::vector<Header> headers(5, make_header());
  headers[0].blocks.push_back({4100, 1});  // a file has it
  headers[1].super.device_blocks -= 1;
  headers[2].next_family = kRewrittenClone;
  headers[3].id = kOrigin;
  headers[4].blocks.push_back({0, 1});
  for (const Header& header : headers) {
    const Result<void> verified = verify_file(make_file(header, make_manifest(0)));
    EXPECT_TRUE(!verified && verified.error() == Reason::kCorrupt) << &header - headers.data();
  }
}

TEST(BackupFile, SurvivesForgedChecksums) {
  const std::string manifest = make_manifest(0), file = make_file(make_header(), manifest);
  const std::string header = file.substr(16, file.size() - 16 - manifest.size());
  tables::Random random(1);
  int accepted = 0;
  for (int i = 0; i < 4000; ++i) {
    std::string forged;
    if (i % 2 == 0) {
      forged = make_file(make_header(), tables::forged(manifest, random));
    } else {
      forged = file.substr(0, 16) + tables::forged(header, random) + manifest;
      block::store_le(forged, 8, forged.size() - 16 - manifest.size());
    }
    const Result<Backup> backup = read_backup(tables::source_of(forged), forged.size());
    ASSERT_TRUE(backup || backup.failure().has_message()) << i;
    if (!backup) continue;
    std::set<std::string> keys;
    const auto put_once = [&](const std::string& key, const std::string&) {
      EXPECT_TRUE(key.starts_with(kKeys.prefix()) && keys.insert(key).second) << i << key;
      return Result<void>();
    };
    const Result<void> converted = for_each_record(*backup, kKeys, put_once, kSilent);
    ASSERT_TRUE(converted || converted.error() == Reason::kCorrupt) << i;
    accepted += converted.has_value();
  }
  EXPECT_GT(accepted, 200);
  EXPECT_LT(accepted, 3800);
}

// A device whose etcd was lost, and a new etcd.
class Bed {
 public:
  static void run(std::uint64_t seed, const std::function<void(Bed&)>& body) {
    Bed bed(seed);
    bed.group_.spawn([&] {
      bed.format();
      body(bed);
      bed.clients_.clear();
      bed.runtime_.stop();
    });
    bed.runtime_.run();
  }

  sim::SimKv& connect() {
    return *clients_.emplace_back(std::make_unique<sim::SimKv>(*etcd, group_));
  }
  void lose_etcd() { etcd = &etcds_.emplace_back(runtime_); }

  void fill_block(std::uint64_t number, char byte) {
    block::Buffer buffer = block::Buffer::allocate(kBlockBytes);
    std::memset(buffer.data(), byte, kBlockBytes);
    const std::span<const std::byte> piece = buffer.span();
    ASSERT_TRUE(device.write(number << kBlockShift, {&piece, 1}, {.durable = true}));
  }

  // As a mounted node does.
  void stamp() {
    std::string block = *block::read_first_block(device);
    block::set_stamp(block, block::stamp_after(block::stamp_in(block)->generation));
    ASSERT_TRUE(block::write_first_block(device, block));
  }

  Result<meta::Super> restore(meta::Kv& kv, const OnProgress& on_progress = kSilent) {
    const std::string file = make_file(header, manifest);
    const Result<meta::Super> super = [&]() -> Result<meta::Super> {
      ETCFS_TRY(const Backup backup, read_backup(tables::source_of(file), file.size()));
      ETCFS_TRY(const DeviceView view, inspect_device(device, backup.header, adopt));
      Restore restore(kv, kKeys, device, backup, 10s);
      ETCFS_CHECK(restore.inspect_etcd(view));
      return restore.run(view, on_progress);
    }();
    why = super ? "" : super.message();
    return super;
  }
  Result<meta::Super> restore() { return restore(connect()); }

  std::string value(const std::string& key) const {
    const meta::RangeReply reply = *etcd->range({.key = key}, {});
    return reply.kvs.empty() ? "absent" : reply.kvs[0].value;
  }
  bool has_super() const { return value(kKeys.super()) != "absent"; }

  // Also after every late request has arrived.
  void expect_restored() {
    const Revision restored = etcd->revision();
    rt::sleep_for(60s);
    EXPECT_EQ(etcd->revision(), restored);
    sim::SimKv& kv = connect();
    const check::Image image = *check::load_image(kv, kKeys);
    for (const check::Finding& finding : check::check_all(image))
      ADD_FAILURE() << finding.key << ": " << finding.message;
    EXPECT_EQ(image.entry_count + 1, image.inodes.size());
    const auto state = block::read_device_state(kv, kKeys, device, rt::now() + 5s);
    ASSERT_TRUE(state && state->record);
    EXPECT_EQ(state->verdict(), block::DeviceVerdict::kMatches);
    EXPECT_NE(state->super.uuid, header.super.uuid);
  }

 private:
  explicit Bed(std::uint64_t seed) : runtime_({.simulated = true, .seed = seed}) { lose_etcd(); }

  void format() {
    header.super.identity_hash = *block::write_identity(device, &header.super);
    stamp();
    fill_block(kTokenBlock, 't');
  }

  rt::Runtime runtime_;
  std::list<sim::SimKvServer> etcds_;
  rt::Group group_{runtime_, "test"};
  std::vector<std::unique_ptr<sim::SimKv>> clients_;

 public:
  sim::SimKvServer* etcd = nullptr;
  sim::SimDisk disk{runtime_, kDeviceBlocks << kBlockShift};
  sim::SimDevice device{disk, "restore", {.late_max = 1s}};
  Header header = make_header();
  std::string manifest = make_manifest(0);
  bool adopt = false;
  std::string why;
};

TEST(Restore, RebuildsSpaceVolumesAndItsOwnSnapshot) {
  Bed::run(1, [](Bed& bed) {
    ASSERT_TRUE(bed.restore()) << bed.why;
    bed.expect_restored();
    const volume::Catalog catalog(bed.connect(), kKeys, [] { return Result<void>(); });
    EXPECT_EQ(*catalog.usage(kClone), (meta::Amount{23, 2, 2 * 192 + 97 + 2 * 32}));
    EXPECT_EQ(catalog.volume(kClone)->record.origin, kOrigin);
    EXPECT_EQ(catalog.volume(kRewrittenClone)->record.origin, SnapshotId{});
    EXPECT_TRUE(catalog.snapshot(kOrigin)->record.removed);
    EXPECT_EQ(bed.value(kVolumeKeys.pin(ArenaNo{0}, kOrigin, 0)), meta::encode_pins({{{50, 20}}}));
    EXPECT_EQ(bed.value(kVolumeKeys.pin(ArenaNo{1}, kId, 0)), meta::encode_pins({{{0, 104}}}));
    EXPECT_EQ(*catalog.snapshot_named({}, "backup"), kId);
    EXPECT_EQ(*catalog.manifest_blocks(kId), bed.header.blocks);
    EXPECT_EQ(bed.value(kVolumeKeys.backup(kId)), meta::encode_number(1000));
    const meta::Arena first = *meta::decode_arena(bed.value(kKeys.arena(ArenaNo{0})));
    EXPECT_EQ(first.used_blocks, 70U + 10 + 96);
    EXPECT_EQ(first.retained_blocks, 10U);
  });
}

TEST(Restore, EachRestoreOfAFileTakesNewNumbersAndEndsOtherBackups) {
  Bed::run(1, [](Bed& bed) {
    const Header own = bed.header;
    Header other = own;  // from the history that the next restore ends
    other.snapshot.token_hash = block::sha256(std::string(kBlockBytes, 'o'));
    other.blocks.front().block = 9500;
    bed.fill_block(9500, 'o');
    Epoch epoch = own.epochs.at("a");
    Family family = own.next_family;
    std::uint64_t snapshot = own.next_snapshot.v;
    for (int i = 0; i < 3; ++i) {
      ASSERT_TRUE(inspect_device(bed.device, other));
      bed.lose_etcd();
      const Result<meta::Super> super = bed.restore();
      ASSERT_TRUE(super) << bed.why;
      bed.expect_restored();
      EXPECT_EQ(inspect_device(bed.device, other).error(), Reason::kWrongDevice);
      other.super = *super;

      const Epoch old_epoch =
          std::exchange(epoch, *meta::decode_epoch(bed.value(kKeys.epoch("a"))));
      EXPECT_GT((epoch.v - old_epoch.v) & 0xffffff, 1'000'000U);  // as in a reservation key
      const Family old_family =
          std::exchange(family, *meta::decode_family_counter(bed.value(kKeys.family_counter())));
      EXPECT_GT(family.v, old_family.v + 100'000'000);
      const std::uint64_t old_snapshot =
          std::exchange(snapshot, *meta::decode_number(bed.value(kVolumeKeys.snapshot_counter())));
      EXPECT_LT(snapshot, old_snapshot - 1'000'000'000);
      EXPECT_EQ(bed.value(kVolumeKeys.family_block(kClone, kClone)),
                encode(meta::VolumeFamilies{.count = 10, .spare = 0}));
    }
  });
}

TEST(Restore, RefusalsChangeNothing) {
  const auto put = [](Bed& bed, const std::string& key, const std::string& value) {
    ASSERT_TRUE(bed.etcd->txn({.success = {meta::PutOp{key, value}}}).done());
  };
  const std::map<std::string, std::function<void(Bed&)>> cases{
      {"pass --adopt-device", [](Bed& bed) { bed.fill_block(0, '\0'); }},
      {"no EtcFS identity",
       [](Bed& bed) {
         bed.adopt = true;
         bed.fill_block(0, 'x');
       }},
      {"another EtcFS filesystem", [](Bed& bed) { (void)block::write_identity(bed.device); }},
      {"too small", [](Bed& bed) { ++bed.header.super.device_blocks; }},
      {"snapshot was deleted", [](Bed& bed) { bed.fill_block(kTokenBlock, '\0'); }},
      {"another state of etcd",
       [](Bed& bed) {
         const block::DeviceState state{.super = bed.header.super,
                                        .block = *block::read_first_block(bed.device)};
         ASSERT_TRUE(block::write_first_block(bed.device, block::restamp(state, true).block));
       }},
      {"cannot read the device", [](Bed& bed) { bed.device.make_unreadable(kTokenBlock); }},
      {"of this name", [&](Bed& bed) { put(bed, kKeys.inode(kRootIno), ""); }},
      {"another backup", [&](Bed& bed) { put(bed, kKeys.prefix() + "restore", "other"); }},
      {"'u' in this etcd uses the device",
       [&](Bed& bed) { put(bed, meta::Keys("u").super(), meta::encode(bed.header.super)); }}};
  for (const auto& refusal : cases)
    Bed::run(1, [&](Bed& bed) {
      refusal.second(bed);
      const auto before = std::pair(bed.etcd->revision(), bed.disk.peek(0));
      EXPECT_FALSE(bed.restore());
      EXPECT_NE(bed.why.find(refusal.first), std::string::npos) << bed.why;
      EXPECT_TRUE(before == std::pair(bed.etcd->revision(), bed.disk.peek(0))) << refusal.first;
    });
}

TEST(Restore, StopsIfANodeUsesTheDeviceMeanwhileOrEtcdIsFull) {
  const std::map<std::string, std::function<void(Bed&)>> cases{
      {"stamp has changed", [](Bed& bed) { bed.stamp(); }},
      {"snapshot was deleted", [](Bed& bed) { bed.fill_block(kTokenBlock, '\0'); }},
      {"no room", [](Bed& bed) { bed.etcd->set_nospace(true); }}};
  for (const auto& event : cases)
    Bed::run(1, [&](Bed& bed) {
      EXPECT_FALSE(bed.restore(bed.connect(), [&](auto, auto, auto) { event.second(bed); }));
      EXPECT_NE(bed.why.find(event.first), std::string::npos) << bed.why;
      EXPECT_FALSE(bed.has_super());
      EXPECT_TRUE(block::verify_device(bed.device, bed.header.super));  // for the other backups
    });
}

TEST(Restore, KeepsHigherEpochsOfADestroyedFilesystem) {
  Bed::run(1, [](Bed& bed) {
    const std::string high = meta::encode_epoch(Epoch{std::uint64_t{1} << 30});
    ASSERT_TRUE(bed.etcd->txn({.success = {meta::PutOp{kKeys.epoch("a"), high}}}).done());
    ASSERT_TRUE(bed.restore()) << bed.why;
    EXPECT_EQ(bed.value(kKeys.epoch("a")), high);
  });
}

TEST(Restore, AnErasedIdentityAcceptsTheSameBackupsAsBefore) {
  Bed::run(1, [](Bed& bed) {
    Header other = bed.header;
    other.snapshot.token_hash = block::sha256(std::string(kBlockBytes, 'o'));
    other.blocks.front().block = 9500;
    bed.fill_block(9500, 'o');
    meta::Super super = bed.header.super;
    for (unsigned restores = 0; restores < 3; ++restores) {
      const std::string block = block::erased_identity(*block::read_first_block(bed.device), super);
      ASSERT_TRUE(block::write_first_block(bed.device, block));
      ASSERT_FALSE(block::verify_device(bed.device, super));
      EXPECT_EQ(inspect_device(bed.device, bed.header)->restores, restores);
      EXPECT_EQ(inspect_device(bed.device, other, true).has_value(), restores == 0);
      bed.lose_etcd();
      super = bed.restore().value();
      bed.expect_restored();
    }
  });
}

TEST(Restore, AdoptsADeviceWhoseFirstBlockHasOnlyZeros) {
  Bed::run(1, [](Bed& bed) {
    const std::string first = bed.restore().value().uuid;
    bed.lose_etcd();
    bed.fill_block(0, '\0');
    bed.adopt = true;
    EXPECT_NE(bed.restore().value().uuid, first);
    bed.expect_restored();
  });
}

// The destroy stalls after it has deleted the first keys, while the restore could reach its end.
TEST(Restore, FailsIfADestroyHasBegun) {
  Bed::run(1, [](Bed& bed) {
    bed.manifest = make_manifest(600);
    sim::SimKv& slow = bed.connect();
    slow.fail_txn(3, sim::SimFault::kLoseRequest);
    rt::Group other(rt::Runtime::current(), "destroy");
    const OnProgress start_destroy = [&](std::string_view phase, std::uint64_t done, auto) {
      if (phase != "inodes" || done != 1) return;
      rt::sleep_for(100ms);
      other.spawn([&] { EXPECT_TRUE(remove_filesystem(slow, kKeys, bed.etcd->revision(), 5s)); });
      rt::sleep_for(100ms);
    };
    EXPECT_FALSE(bed.restore(bed.connect(), start_destroy));
    EXPECT_NE(bed.why.find("destroy has taken over"), std::string::npos) << bed.why;
    other.wait();
    ASSERT_TRUE(bed.restore()) << bed.why;
    bed.expect_restored();
  });
}

Health health_of(Bed& bed, const Backup* backup = nullptr, const OnProgress& progress = kSilent) {
  std::ostringstream ignored;
  const Common common{.fs_name = "t"};
  return examine({bed.connect(), kKeys, common, ignored, ignored}, backup, progress);
}

TEST(BackupHealth, AnyLostKindOfRecordIsDamage) {
  for (const std::string& prefix :
       {kKeys.entries({kClone, 0}), kKeys.inode({kRootFamily, 2}), kKeys.all("x"),
        kKeys.all("vfam"), kKeys.all("amap"), kKeys.all("pin")})
    Bed::run(1, [&](Bed& bed) {
      ASSERT_TRUE(bed.restore());
      ASSERT_EQ(health_of(bed).problem, "");
      ASSERT_TRUE(
          bed.etcd->txn({.success = {meta::DeleteOp{prefix, meta::prefix_end(prefix)}}}).done());
      EXPECT_TRUE(health_of(bed).damaged) << prefix;
    });
}

TEST(BackupHealth, BlocksThatTheScrubberFreedAreEvidenceOfALoss) {
  Bed::run(1, [](Bed& bed) {
    ASSERT_TRUE(bed.restore());
    meta::ScrubState state{.last = meta::ScrubPass{.number = 4, .reclaimed_bytes = kBlockBytes}};
    ASSERT_TRUE(meta::store_scrub_state(bed.connect(), kKeys, state, {}, rt::now() + 5s));
    const Health health = health_of(bed);
    EXPECT_TRUE(health.problem.starts_with("scrub pass 4 has freed blocks")) << health.problem;
    EXPECT_FALSE(health.damaged);
  });
}

TEST(BackupHealth, TheBackupItselfIsCheckedIfEtcdKeepsCompacting) {
  Bed::run(1, [](Bed& bed) {
    ASSERT_TRUE(bed.restore());
    const OnProgress compact = [&bed](std::string_view phase, std::uint64_t done, auto) {
      if (phase != "checking" || done != 1) return;
      ASSERT_TRUE(bed.etcd->txn({.success = {meta::PutOp{"/other", ""}}}).done());
      ASSERT_TRUE(bed.etcd->compact(bed.etcd->revision()));
    };
    EXPECT_TRUE(health_of(bed, nullptr, compact).problem.starts_with("the metadata could not be"));
    for (const bool damaged : {false, true}) {
      const std::string file = make_file(bed.header, make_manifest(0, damaged));
      const Backup backup = read_backup(tables::source_of(file), file.size()).value();
      const Health health = health_of(bed, &backup, compact);
      EXPECT_EQ(health.damaged, damaged);
      EXPECT_EQ(health.problem.empty(), !damaged) << health.problem;
    }
  });
}

TEST(Restore, AcceptsEveryTornIdentity) {
  for (const bool from_release_0_1 : {false, true})
    Bed::run(1, [&](Bed& bed) {
      if (from_release_0_1) bed.header.super.identity_hash = *block::write_identity(bed.device);
      const std::string before = *block::read_first_block(bed.device);
      ASSERT_TRUE(bed.restore());
      const std::string after = *block::read_first_block(bed.device);
      for (unsigned mix = 0; mix < 8; ++mix) {  // of the token, signature and description
        std::string torn = before;
        for (const std::size_t sector : {1, 2, 4})
          if ((mix & sector) != 0) torn.replace(512 * sector, 512, after, 512 * sector, 512);
        ASSERT_TRUE(block::write_first_block(bed.device, torn));
        EXPECT_TRUE(inspect_device(bed.device, bed.header)) << mix;
      }
    });
}

TEST(Restore, SurvivesAnyLostOrLateTransaction) {
  using enum sim::SimFault;
  for (const sim::SimFault fault : {kLoseRequest, kLoseReply, kLate})
    for (std::uint64_t n = 1; n <= 5; ++n)
      Bed::run(n, [&](Bed& bed) {
        bed.manifest = make_manifest(600);  // two bulk transactions
        sim::SimKv& kv = bed.connect();
        kv.fail_txn(n, fault);
        ASSERT_TRUE(bed.restore(kv)) << n << bed.why;
        EXPECT_EQ(kv.txns_sent(), 6U);
        bed.expect_restored();
      });
}

// The interruption comes at each request's time, and then the requests in flight still arrive.
TEST(Restore, CanBeRepeatedAfterAnInterruptionAtAnyStep) {
  int unclaimed = 0, loading = 0, new_identity = 0;
  bool finished = false;
  for (Nanos delay = 0us; !finished && delay < 50ms; delay += 250us)
    Bed::run(1, [&](Bed& bed) {
      bed.manifest = make_manifest(600);
      sim::SimKv& kv = bed.connect();
      rt::Group process(rt::Runtime::current(), "restore");
      process.spawn([&] { finished = bed.restore(kv).has_value(); });
      rt::sleep_for(delay);
      process.kill();
      rt::sleep_for(5ms);
      if (delay / 250us % 2 == 1) bed.disk.power_cut();
      if (!bed.has_super()) {
        const bool claimed = *unfinished_restore(bed.connect(), kKeys, rt::now() + 5s);
        const bool old_identity = block::verify_device(bed.device, bed.header.super).has_value();
        ++(!claimed ? unclaimed : old_identity ? loading : new_identity);
        if (!bed.restore()) {  // a late write of the killed process looks like a running node
          ASSERT_NE(bed.why.find("stamp has changed"), std::string::npos) << bed.why;
          ASSERT_TRUE(bed.restore()) << delay.count() << bed.why;
        }
      }
      bed.expect_restored();
    });
  EXPECT_TRUE(finished && unclaimed > 0 && loading > 0 && new_identity > 0)
      << unclaimed << ' ' << loading << ' ' << new_identity;
}

TEST(Restore, TwoAtOnceDoNoHarm) {
  int overtaken = 0;
  for (std::uint64_t seed = 0; seed < 30; ++seed)
    Bed::run(seed, [&](Bed& bed) {
      rt::Group second(rt::Runtime::current(), "second");
      bool second_won = false;
      second.spawn([&] {
        rt::sleep_for(400us * static_cast<int>(seed));
        second_won = bed.restore().has_value();
      });
      const bool first_won = bed.restore().has_value();
      second.wait();
      overtaken += second_won;
      ASSERT_FALSE(first_won && second_won) << seed;
      if (!first_won && !second_won) {
        ASSERT_FALSE(bed.has_super());
        ASSERT_TRUE(bed.restore()) << seed << bed.why;
      }
      bed.expect_restored();
    });
  EXPECT_GT(overtaken, 0);
}

}  // namespace
}  // namespace etcfs::ctl::backup
