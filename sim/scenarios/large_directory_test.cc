// Directories that are loaded and listed in pages, and caches that are trimmed under their lock.
#include <fmt/format.h>

#include "daemon/node.h"
#include "fs/filesystem.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

struct PageReader {
  // One READDIR with room for `room` entries.
  int read(Mount& node, std::size_t room) {
    ended = true;
    return node.call("readdir", [&] {
      return node.fs().readdir(directory, 0, offset, true, [&](const fs::DirItem& item) {
        if (room-- == 0) return false;
        if (item.name[0] != '.') names.emplace_back(item.name);
        offset = item.next_offset;
        ended = false;
        return true;
      });
    });
  }
  NameList finish(Mount& node) {
    while (!ended) EXPECT_EQ(read(node, 7), 0);
    std::ranges::sort(names);
    return names;
  }

  Ino directory;
  std::uint64_t offset = 0;
  NameList names{};
  bool ended = false;
};

// Node A has created the files of "d", in another order than that of their names.
struct Crowd {
  Crowd(Cluster& c, std::size_t files) : cluster(c), a(c.mount("a")), b(c.mount("b")) {
    EXPECT_EQ(a.mkdir("d"), 0);
    directory = a.stat("d").ino;
    for (std::size_t i = 0; i < files; ++i) names.push_back(fmt::format("f{:04}", i));
    for (std::size_t i = 0; i < files; ++i) EXPECT_EQ(a.create(path(i * 37 % files)), 0);
    EXPECT_EQ(a.syncfs(), 0);
  }
  std::string path(std::size_t i) const { return "d/" + names[i]; }
  PageReader reader() const { return {directory}; }
  std::uint64_t bytes_read(const std::function<void()>& work) {
    const std::uint64_t before = cluster.etcd().bytes_read();
    work();
    return cluster.etcd().bytes_read() - before;
  }

  Cluster& cluster;
  Mount &a, &b;
  Ino directory;
  NameList names;
};

void with_crowd(std::size_t files, const std::function<void(Crowd&)>& script, bool trims = false) {
  const auto configure = [trims](daemon::NodeConfig& config) {
    config.locks.load_limit = config.fs.load_page = 8;
    config.fs.least_known_names = 8;
    config.fs.cache = {.sorted_entries = 20, .scanned_files = 10};
    if (!trims) return;
    config.fs.cache.name_bytes = 4 * kKiB;
    config.fs.cached_inodes = 20;
  };
  scenario({.journal = true, .configure = configure}, [&](Cluster& cluster) {
    Crowd crowd(cluster, files);
    script(crowd);
  });
}

TEST(LargeDirectory, ReadsDoNotDependOnTheOtherEntries) {
  const std::function<void(Crowd&)> operations[] = {
      [](Crowd& c) { EXPECT_EQ(c.reader().read(c.b, 5), 0); },
      [](Crowd& c) {
        for (int i = 0; i < 40; ++i) EXPECT_EQ(c.b.create(fmt::format("d/new{}", i)), 0);
      },
      [](Crowd& c) {
        EXPECT_EQ(c.b.create("d/new"), 0);
        EXPECT_EQ(c.a.rmdir("d"), ENOTEMPTY);
        EXPECT_EQ(c.b.mkdir("e"), 0);
        EXPECT_EQ(c.b.rename("e", "d"), ENOTEMPTY);
      }};
  for (const auto& operation : operations) {
    std::vector<std::uint64_t> bytes;
    for (const std::size_t files : {100, 1000})
      with_crowd(files, [&](Crowd& c) { bytes.push_back(c.bytes_read([&] { operation(c); })); });
    EXPECT_LE(bytes.at(1), bytes.at(0) + kKiB);
  }
}

TEST(LargeDirectory, AListingShowsWhatStaysOnceWhateverChanges) {
  for (const bool trims : {false, true})
    with_crowd(
        200,
        [](Crowd& c) {
          PageReader reader = c.reader();
          std::set<std::string> present(c.names.begin(), c.names.end()), expected = present;
          while (!reader.ended) {
            ASSERT_EQ(reader.read(random_below(8) == 0 ? c.a : c.b, 1 + random_below(6)), 0);
            Mount& writer = random_below(2) == 0 ? c.a : c.b;
            const std::string& name = c.names[random_below(c.names.size())];
            for (std::uint64_t i = random_below(12); i > 0; --i)
              EXPECT_EQ(writer.create(fmt::format("d/{}.{}", name, i), O_RDWR), 0);
            if (present.erase(name) == 0) continue;
            EXPECT_EQ(writer.rename("d/" + name, "d/z" + name), 0);
            if (std::ranges::count(reader.names, name) == 0) expected.erase(name);
            rt::sleep_for(random_below(100) * 1ms);
          }
          EXPECT_EQ(reader.names, NameList(expected.begin(), expected.end()));
        },
        trims);
}

TEST(LargeDirectory, AnOffsetOutlivesItsEntriesAndItsProcess) {
  with_crowd(100, [](Crowd& c) {
    PageReader reader = c.reader();
    while (reader.names.size() < 30) ASSERT_EQ(reader.read(c.b, 1), 0);
    for (std::size_t i = 0; i < 40; ++i) EXPECT_EQ(c.b.unlink(c.path(i)), 0);
    c.names.erase(c.names.begin() + 30, c.names.begin() + 40);
    EXPECT_EQ(PageReader(reader).finish(c.b), c.names);
    c.b.restart();
    EXPECT_EQ(PageReader(reader).finish(c.b), c.names);
    EXPECT_EQ(PageReader(reader).finish(c.a), c.names);
    ASSERT_TRUE(c.cluster.etcd().compact(c.cluster.etcd().revision()));
    EXPECT_EQ(PageReader(reader).finish(c.b), c.names);
    EXPECT_EQ(reader.read(c.cluster.mount("c"), 1), ESTALE);
  });
}

TEST(LargeDirectory, AReaderThatRemovesWhatItSeesNeedsNoHistory) {
  with_crowd(60, [](Crowd& c) {
    for (PageReader reader = c.reader(); !reader.ended; reader.names.clear()) {
      ASSERT_EQ(reader.read(c.b, 20), 0);
      for (const std::string& name : reader.names) EXPECT_EQ(c.b.unlink("d/" + name), 0);
      c.b.restart();
      EXPECT_EQ(c.b.syncfs(), 0);
      (void)c.cluster.etcd().compact(c.cluster.etcd().revision());
    }
    EXPECT_EQ(c.a.rmdir("d"), 0);
  });
}

TEST(LargeDirectory, AListingByCookieContinuesAfterGrowth) {
  with_crowd(
      15,
      [](Crowd& c) {
        PageReader reader = c.reader();
        ASSERT_EQ(reader.read(c.b, 6), 0);
        for (int i = 0; i < 100; ++i) EXPECT_EQ(c.a.create(fmt::format("d/a{}", i)), 0);
        EXPECT_EQ(reader.finish(c.b), c.names);
      },
      /*trims=*/true);
}

TEST(LargeDirectory, ABusyOneIsTrimmedWithoutLosingAChange) {
  with_crowd(
      200,
      [](Crowd& c) {
        const Ino used = c.a.stat(c.path(199)).ino;
        c.a.kernel().inodes().on_forget([](Ino, std::uint64_t) {});
        c.a.kernel().inodes().get(used);
        c.a.kv().set_options({.latency_min = 1ms, .latency_max = 60ms});
        for (std::size_t i = 0; i < 100; ++i) {
          c.a.put(c.path(100 + i % 99), c.names[i]);
          EXPECT_EQ(c.a.rename(c.path(i), c.path(i) + "x"), 0);
          rt::sleep_for(20ms);
          EXPECT_EQ(c.a.lookup(c.path(i)), ENOENT);
          EXPECT_EQ(c.a.lookup(c.path(i) + "x"), 0);
        }
        c.a.kv().set_options({});
        for (int i = 0; i < 20; ++i, rt::sleep_for(200ms)) c.a.stat("d");
        unsigned inodes = 0, entries = 0;
        c.a.host().after_read = [&](const meta::RangeOp& op) {
          inodes += op.key.starts_with(c.cluster.keys().all("i"));
          entries += op.key.starts_with(c.cluster.keys().all("d"));
        };
        for (std::size_t i = 1; i < 99; ++i) EXPECT_EQ(c.a.get(c.path(100 + i)), c.names[i]);
        c.a.host().after_read = {};
        EXPECT_GT(inodes, 0U);
        EXPECT_GT(entries, 0U);
        rt::sleep_for(500ms);
        EXPECT_EQ(c.b.unlink(c.path(199)), 0);
        rt::sleep_for(1s);
        EXPECT_TRUE(c.a.fs().getattr(used)) << "the kernel still uses it";
      },
      /*trims=*/true);
}

TEST(LargeDirectory, TrimmingKeepsUncommittedChanges) {
  with_crowd(
      200,
      [](Crowd& c) {
        c.a.kv().set_options({.latency_min = 100us, .latency_max = 200us});
        c.a.host().before_write = [&c](const meta::Txn& txn) {
          const auto puts_inode = [&c](const meta::KvOp& op) {
            const auto* put = std::get_if<meta::PutOp>(&op);
            return put != nullptr && put->key.starts_with(c.cluster.keys().all("i"));
          };
          if (std::ranges::any_of(txn.success, puts_inode)) rt::sleep_for(700ms);
        };
        for (std::size_t i = 0; i < 100; ++i) {
          EXPECT_EQ(c.a.link(c.path(i), c.path(i) + "x"), 0);
          EXPECT_EQ(c.a.unlink(c.path(100 + i)), 0);
          rt::sleep_for(50ms);
          if (i < 12) continue;
          EXPECT_EQ(c.a.stat(c.path(i - 12)).nlink, 2U);
          EXPECT_EQ(c.a.lookup(c.path(100 + i - 4)), ENOENT);
        }
        c.a.host().before_write = {};
      },
      /*trims=*/true);
}

TEST(LargeDirectory, ACrashLosesNoAnchor) {
  with_crowd(60, [](Crowd& c) {
    EXPECT_EQ(c.a.create("d/f0000a"), 0);
    PageReader reader = c.reader();
    ASSERT_EQ(reader.read(c.a, 3), 0);
    c.a.crash();
    EXPECT_EQ(c.b.create("d/y"), 0);
    c.names.insert(c.names.begin() + 1, "f0000a");
    EXPECT_EQ(reader.finish(c.b), c.names);
  });
}

TEST(LargeDirectory, AKernelThatCannotEvictKeepsATrimmedFileInUse) {
  with_crowd(
      60,
      [](Crowd& c) {
        const Ino used = c.a.stat(c.path(0)).ino;
        c.a.kernel().inodes().set_prunes(false);
        c.a.kernel().inodes().get(used);
        c.a.fs().add_reference(used, c.directory);
        for (int i = 0; i < 100; ++i, rt::sleep_for(50ms))
          EXPECT_EQ(c.a.create(fmt::format("d/n{}", i)), 0);
        EXPECT_EQ(c.a.unlink(c.path(0)), 0);
        rt::sleep_for(500ms);
        EXPECT_TRUE(c.a.fs().getattr(used));
      },
      /*trims=*/true);
}

TEST(LargeDirectory, ThePathOfAVolumeInItIsFoundPageByPage) {
  with_crowd(200, [](Crowd& c) {
    ASSERT_EQ(c.a.mkdir("d/f0100x"), 0);
    c.a.control({.operation = meta::ControlOperation::kCreateVolume,
                 .parent = c.a.stat("d/f0100x").ino,
                 .name = "v"});
    EXPECT_EQ(c.b.control({}).volumes.at(0).parent_path, "/d/f0100x");
  });
}

TEST(CacheBudget, NoLockOfARemovedDirectoryStays) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    for (int round = 0; round < 20; ++round) {
      ASSERT_EQ(a.mkdir("d"), 0);
      ASSERT_EQ(b.list("d"), NameList{});
      ASSERT_EQ(a.rmdir("d"), 0);
    }
    rt::sleep_for(3s);
    for (Mount* mount : {&a, &b}) EXPECT_LE(mount->node().locks().held_families(), 1U);
  });
}

TEST(CacheBudget, TheKernelForgetsTheFilesOfASlowRelease) {
  using Call = SimKernelCache::Call;
  const auto configure = [](daemon::NodeConfig& config) { config.fs.cached_inodes = 1; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    ASSERT_EQ(a.mkdir("d"), 0);
    a.put("d/f", "data");
    const Ino file = a.stat("d/f").ino;
    a.kernel().on_call([](const Call& call) {
      if (call.type != Call::Type::kPrune) rt::sleep_for(400ms);
    });
    rt::sleep_for(8s);
    EXPECT_TRUE(std::ranges::any_of(a.kernel().calls(), [file](const Call& call) {
      return call.type == Call::Type::kPrune && call.ino == file;
    }));
  });
}

}  // namespace
}  // namespace etcfs::sim
