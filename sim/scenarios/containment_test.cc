// Generation stamps, the identity block, and damaged records.
#include <map>
#include <optional>

#include "block/stamps/device_check.h"
#include "daemon/node.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

constexpr const char* kDamaged = "damaged record; unmount all nodes and run etcfsctl fsck --repair";

using Snapshot = std::map<std::string, std::string>;

Snapshot snapshot(Cluster& c) {
  Snapshot all;
  for (const meta::KeyValue& stored : c.etcd().dump()) all[stored.key] = stored.value;
  return all;
}

void edit(Cluster& c, meta::KvOp op) {
  ASSERT_TRUE(c.etcd().txn({.success = {std::move(op)}}).done());
}

// Also changes every revision, as a move to another cluster does.
void restore(Cluster& c, const Snapshot& saved) {
  edit(c, meta::DeleteOp{c.keys().prefix(), meta::prefix_end(c.keys().prefix())});
  for (const auto& [key, value] : saved) edit(c, meta::PutOp{key, value});
}

std::string first_block(const SimDisk& disk) {
  const SimDisk::Block block = disk.peek(0);
  return {reinterpret_cast<const char*>(block.data()), block.size()};
}

void set_first_block(SimDisk& disk, const std::string& block) {
  SimDevice device(disk, "dd");
  ASSERT_TRUE(block::write_first_block(device, block));
}

Mount& node_on_copy(Cluster& c, const std::string& name) {
  SimDisk& copy = c.add_disk();
  set_first_block(copy, first_block(c.disk()));
  Mount& node = c.add_node(name);
  node.use_disk(copy);
  return node;
}

void expect_refused(Mount& node) {
  EXPECT_EQ(node.start(), ENODEV);
  node.crash();
}

meta::StampRecord record(Cluster& c) {
  return *meta::decode_stamps(snapshot(c).at(meta::stamp_key(c.keys())));
}

void write_synced(Mount& node, const std::string& path) {
  node.put(path, "data");
  ASSERT_EQ(node.syncfs(), 0);
}

// Returns the number of bytes that fitted.
std::uint64_t fill(Mount& node) {
  EXPECT_EQ(node.create("filler"), 0);
  const File file = node.open("filler", O_WRONLY);
  const std::string piece(256 * kKiB, 'x');
  std::uint64_t size = 0;
  int error = 0;
  while ((error = node.write(file, size, piece)) == 0) size += piece.size();
  EXPECT_EQ(error, ENOSPC);
  EXPECT_EQ(node.fsync(file), 0);
  node.close(file);
  return size;
}

TEST(Stamps, FreshCopyIsRefusedBesideTheOriginal) {
  scenario({}, [](Cluster& c) {
    Mount& early = node_on_copy(c, "early");
    Mount& a = c.mount("a");
    expect_refused(early);
    expect_refused(node_on_copy(c, "late"));
    write_synced(a, "f");
    EXPECT_EQ(c.mount("b").get("f"), "data");
  });
}

TEST(Stamps, OfConcurrentMountsOnTwoCopiesOneSideWins) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    scenario({.seed = seed}, [](Cluster& c) {
      const std::vector<Mount*> nodes{&node_on_copy(c, "a"), &c.add_node("b"), &c.add_node("c")};
      rt::Group group(rt::Runtime::current());
      for (Mount* node : nodes)
        group.spawn([node] {
          if (node->start() == ENODEV) node->crash();
        });
      group.wait();
      rt::sleep_for(5s);
      EXPECT_NE(nodes[0]->running(), nodes[1]->running());
      EXPECT_EQ(nodes[1]->running(), nodes[2]->running());
    });
  }
}

TEST(Stamps, RestoredEtcdIsRefused) {
  for (const bool crash : {false, true}) {
    scenario({}, [crash](Cluster& c) {
      Mount& a = c.mount("a");
      const Snapshot saved = snapshot(c);
      const std::string backup = first_block(c.disk());
      write_synced(a, "f");
      if (crash) {
        rt::sleep_for(2100ms);  // the detection window
        a.crash();
      } else {
        ASSERT_EQ(a.unmount(), 0);
      }
      restore(c, saved);
      expect_refused(c.add_node("b"));
      set_first_block(c.disk(), backup);
      EXPECT_EQ(c.mount("b").list(""), NameList{});
    });
  }
}

TEST(Stamps, PowerCutAtAnyStepIsNoMismatch) {
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    scenario({.seed = seed}, [seed](Cluster& c) {
      Mount& a = c.mount("a");
      write_synced(a, "f");
      while (record(c).valid.size() == 1) rt::sleep_for(500us);
      rt::sleep_for(seed * seed * 10us);
      a.crash();
      c.disk().power_cut();
      EXPECT_EQ(c.mount("a").get("f"), "data");
      EXPECT_EQ(record(c).valid.size(), 1U);
    });
  }
}

TEST(Stamps, LateStampOfAFencedNodeIsNoMismatch) {
  scenario({}, [](Cluster& c) {
    Mount& a = c.mount("a");
    write_synced(a, "f");
    a.device().set_error(Reason::kMedia);
    a.device().fail_writes(100);
    rt::sleep_for(10s);
    ASSERT_EQ(record(c).valid.size(), 2U);  // the retries have repeated one stamp
    std::string late = first_block(c.disk());
    block::set_stamp(late, record(c).newest());
    a.crash();
    ASSERT_EQ(c.mount("b").unmount(), 0);
    set_first_block(c.disk(), late);
    EXPECT_EQ(c.mount("b").get("f"), "data");
  });
}

TEST(Stamps, IdleAndReadOnlyMountsDoNotStamp) {
  const auto configure = [](daemon::NodeConfig& node) { node.read_only = node.name == "reader"; };
  scenario({.configure = configure}, [](Cluster& c) {
    Mount& a = c.mount("a");
    const std::string stamped = first_block(c.disk());
    rt::sleep_for(30s);
    ASSERT_EQ(a.unmount(), 0);
    Mount& reader = node_on_copy(c, "reader");
    ASSERT_EQ(reader.start(), 0);
    rt::sleep_for(30s);
    EXPECT_EQ(first_block(c.disk()), stamped);
    c.errors().allow("the device does not match etcd");
    c.mount("a");
    rt::sleep_for(1200ms);
    EXPECT_TRUE(reader.node().fenced());
    reader.crash();
  });
}

TEST(Identity, AnyChangedByteIsDamageThatCanBeRepaired) {
  for (const bool described : {false, true}) {
    scenario({}, [described](Cluster& c) {
      meta::Super super = *meta::decode_super(snapshot(c).at(c.keys().super()));
      SimDevice device(c.disk(), "mkfs");
      super.identity_hash = *block::write_identity(device, described ? &super : nullptr);
      const std::string intact = first_block(c.disk());
      for (std::size_t at = 0; at < block::kStampOffset; at += 19) {
        std::string changed = intact;
        changed[at] ^= 0x41;
        ASSERT_EQ(block::classify_identity(changed, super), block::Identity::kDamaged) << at;
        ASSERT_EQ(block::repaired_identity(changed, super), intact) << at;
      }
      meta::Super other = super;
      other.arena_blocks *= 2;
      EXPECT_EQ(block::classify_identity(intact, other),
                described ? block::Identity::kSuperDiffers : block::Identity::kMatches);
      other.uuid[0] = 'v';
      ASSERT_TRUE(block::write_identity(device, described ? &other : nullptr));
      EXPECT_EQ(block::classify_identity(first_block(c.disk()), super), block::Identity::kForeign);
    });
  }
}

// Writes two files, damages their arena's map, and runs `check` on a new mount.
void with_damaged_map(const std::optional<std::string>& bits,
                      const std::function<void(Cluster&, Mount&)>& check) {
  scenario({.device_bytes = 32 * kMiB}, [&](Cluster& c) {
    Mount& a = c.mount("a");
    for (const char* name : {"f", "g"}) write_synced(a, name);
    ASSERT_EQ(a.unmount(), 0);
    const Snapshot intact = snapshot(c);
    const std::string key = intact.lower_bound(c.keys().all("amap"))->first;
    edit(c, meta::DeleteOp{key});
    if (bits) edit(c, meta::PutOp{key, meta::encode_amap(*bits)});
    c.errors().allow(kQuarantined);
    check(c, c.mount("b"));
    restore(c, intact);
  });
}

void expect_one_arena_usable(Mount& node) {
  EXPECT_EQ((fill(node) + kMiB / 2) / kMiB, 14U);  // less the overwrite reserve
  EXPECT_EQ(node.get("f"), "data");
  EXPECT_EQ(node.unlink("filler"), 0);
  EXPECT_EQ(node.unmount(), 0);
}

TEST(Damage, ArenaWithALostMapIsNotReused) {
  with_damaged_map(std::nullopt, [](Cluster& c, Mount& b) {
    expect_one_arena_usable(b);
    expect_one_arena_usable(c.mount("c"));
  });
}

TEST(Damage, ArenaIsQuarantinedWhenAFileContradictsItsMap) {
  with_damaged_map(std::string(511, '\0') + '\3', [](Cluster& c, Mount& b) {
    c.errors().allow("freed blocks were not marked as used in the arena's map; run etcfsctl fsck");
    ASSERT_EQ(b.unlink("g"), 0);
    rt::sleep_for(3s);
    expect_one_arena_usable(b);
    expect_one_arena_usable(c.mount("c"));
  });
}

// `owner` has the arena whose map shows the files as free, and `peer` has the only other one.
void with_wrong_map(const std::function<void(Cluster&, Mount& owner, Mount& peer)>& check) {
  with_damaged_map(std::string(511, '\0') + '\3', [&](Cluster& c, Mount& peer) {
    c.errors().allow("freed blocks were not marked as used in the arena's map; run etcfsctl fsck");
    rt::sleep_for(1s);
    Mount& owner = c.mount("owner");
    rt::sleep_for(1s);
    check(c, owner, peer);
    for (Mount* node : {&owner, &peer})
      if (node->running()) {
        EXPECT_EQ(node->unmount(), 0);
      }
  });
}

void free_blocks_of(Mount& node, const std::string& path) {
  const File file = node.open(path, O_WRONLY);
  ASSERT_EQ(node.truncate(file, 0), 0);
  ASSERT_EQ(node.fsync(file), 0);
  node.close(file);
}

File write_buffered(Mount& node, const std::string& path, const std::string& data) {
  EXPECT_EQ(node.create(path), 0);
  const File file = node.open(path, O_WRONLY);
  EXPECT_EQ(node.write(file, 0, data), 0);
  return file;
}

TEST(Damage, QuarantineSurvivesACrashOfTheOwner) {
  with_wrong_map([](Cluster& c, Mount& owner, Mount&) {
    write_buffered(owner, "new", "new");
    free_blocks_of(owner, "g");
    owner.crash();
    expect_one_arena_usable(c.mount("owner"));
  });
}

TEST(Damage, QuarantineSurvivesAFreeDuringTheUnmount) {
  for (int delay = 0; delay < 8; ++delay) {
    with_wrong_map([delay](Cluster&, Mount& owner, Mount& peer) {
      peer.spawn([&] { free_blocks_of(peer, "g"); });
      rt::sleep_for(delay * delay * 1ms);
      ASSERT_EQ(owner.unmount(), 0);
      rt::sleep_for(3s);
      expect_one_arena_usable(peer);
    });
  }
}

TEST(Damage, ReservationsMoveFromAQuarantinedArenaToThatOfAPeer) {
  for (const bool preallocate : {false, true}) {
    with_wrong_map([preallocate](Cluster& c, Mount& owner, Mount& peer) {
      const auto map = *snapshot(c).lower_bound(c.keys().all("amap"));
      const File file = write_buffered(owner, "new", "new");
      free_blocks_of(owner, "g");
      if (preallocate) {
        EXPECT_EQ(owner.fallocate(file, FALLOC_FL_KEEP_SIZE, kMiB, kMiB), 0);
      }
      EXPECT_EQ(owner.fsync(file), 0);
      owner.close(file);
      EXPECT_EQ(snapshot(c).at(map.first), map.second);
      EXPECT_EQ(peer.get("new"), "new");
      EXPECT_EQ(peer.get("f"), "data");
    });
  }
}

TEST(Damage, WritesThatLostTheirArenaStayBufferedUntilThereIsRoom) {
  with_wrong_map([](Cluster&, Mount& owner, Mount& peer) {
    const File filler = write_buffered(peer, "filler", "x");
    ASSERT_EQ(peer.fallocate(filler, 0, 0, 13 * kMiB), 0);
    ASSERT_EQ(peer.fsync(filler), 0);
    peer.close(filler);
    const std::string data(512 * kKiB, 'n');
    std::vector<File> files;
    for (const char* name : {"1", "2", "3", "4", "5", "6", "7"})
      files.push_back(write_buffered(owner, name, data));
    free_blocks_of(owner, "g");
    EXPECT_EQ(owner.fsync(files.back()), ENOSPC);
    free_blocks_of(owner, "filler");
    rt::sleep_for(10s);
    EXPECT_TRUE(peer.get("7") == data);
    EXPECT_EQ(peer.get("f"), "data");
  });
}

TEST(Damage, MissingExtentsAreAHoleWhereTheReleaseMayHaveWritten) {
  for (const bool stamps : {false, true}) {
    scenario({}, [stamps](Cluster& c) {
      meta::Super super = *meta::decode_super(snapshot(c).at(c.keys().super()));
      if (!stamps) super.incompatible_features &= ~meta::kFeatureStamps;
      edit(c, meta::PutOp{c.keys().super(), meta::encode(super)});
      Mount& a = c.mount("a");
      ASSERT_EQ(a.create("f"), 0);
      const std::string key = c.keys().inode(a.stat("f").ino);
      ASSERT_EQ(a.unmount(), 0);
      meta::Inode inode = *meta::decode_inode(snapshot(c).at(key));
      inode.size = 5;
      inode.external_extents = true;
      const Snapshot intact = snapshot(c);
      edit(c, meta::PutOp{key, meta::encode(inode)});
      Mount& b = c.mount("b");
      if (!stamps) {
        EXPECT_EQ(b.get("f"), std::string(5, '\0'));
        return;  // the final check of the image must accept it too
      }
      c.errors().allow(kDamaged);
      EXPECT_EQ(b.write(b.open("f", O_WRONLY), 0, "x"), EIO);
      b.crash();
      edit(c, meta::PutOp{key, intact.at(key)});
    });
  }
}

// Name i has the damage number i % 6, of which 0 is none.
NameList make_damaged_directory(Cluster& c, Snapshot& intact) {
  Mount& a = c.mount("a");
  EXPECT_EQ(a.mkdir("d"), 0);
  const Ino directory = a.stat("d").ino;
  NameList names;
  std::vector<meta::KvOp> damage;
  for (int i = 0; i < 60; ++i) {
    const std::string& name = names.emplace_back(std::to_string(100 + i));
    a.put("d/" + name, name);
    const std::string inode = c.keys().inode(a.stat("d/" + name).ino);
    const std::string entry = c.keys().dirent(directory, name);
    const std::vector<meta::KvOp> kinds{
        meta::RangeOp{inode},
        meta::PutOp{inode, "garbage"},
        meta::DeleteOp{inode},
        meta::PutOp{inode, meta::encode(meta::Inode{.mode = S_IFREG})},
        meta::PutOp{entry, "garbage"},
        meta::PutOp{entry, meta::encode(meta::Dirent{directory, S_IFREG >> 12, 16})}};
    damage.push_back(kinds[i % 6]);
  }
  EXPECT_EQ(a.unmount(), 0);
  intact = snapshot(c);
  for (const meta::KvOp& op : damage) edit(c, op);
  c.errors().allow(kDamaged);
  return names;
}

TEST(Damage, EachBadRecordFailsItsOwnFile) {
  for (const int page : {2, 512}) {
    const auto configure = [page](daemon::NodeConfig& node) {
      node.locks.load_limit = node.fs.load_page = page;
    };
    scenario({.configure = configure}, [](Cluster& c) {
      Snapshot intact;
      const NameList names = make_damaged_directory(c, intact);
      Mount &a = c.mount("a"), &b = c.mount("b");
      for (std::size_t i = 0; i < names.size(); ++i)
        EXPECT_EQ(a.create("d/" + names[i], O_RDONLY), i % 6 == 0 ? 0 : EIO) << i;
      EXPECT_EQ(a.list("d"), names);
      for (std::size_t i = 0; i < 6; ++i) {
        a.put("new", "new");
        EXPECT_EQ(a.rename("new", "d/" + names[i]), 0) << i;
        EXPECT_EQ(b.get("d/" + names[i]), "new");
      }
      EXPECT_EQ(b.list("d"), names);
      for (const std::string& name : names) EXPECT_EQ(b.unlink("d/" + name), 0) << name;
      EXPECT_EQ(a.rmdir("d"), 0);
      for (Mount* node : {&a, &b}) EXPECT_EQ(node->unmount(), 0);
      restore(c, intact);
    });
  }
}

}  // namespace
}  // namespace etcfs::sim
