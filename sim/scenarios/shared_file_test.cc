// What it costs when several nodes read, inspect or write one file, in counts and in simulated
// time.
#include <algorithm>
#include <array>

#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/sharing.h"

namespace etcfs::sim {
namespace {

std::uint64_t releases(Mount& mount) { return mount.node().locks().counters().releases; }

// Reads like the kernel: a descriptor that does not bypass the cache leaves pages there.
std::string read_page(Mount& mount, const File& file, std::uint64_t page) {
  const std::string* cached = file.direct ? nullptr : mount.kernel().find_page(file.ino, page);
  if (cached) return *cached;
  std::string bytes = mount.read(file, page * kBlockBytes, kBlockBytes);
  if (!file.direct) mount.kernel().took_pages(file.ino, page * kBlockBytes, bytes, false);
  return bytes;
}

TEST(SharedFile, EveryAccessSeesEarlierChanges) {
  for (std::uint64_t seed = 1; seed <= 10; ++seed)
    EXPECT_EQ(run_sharing(seed, false).failure, "") << "seed " << seed;
}

TEST(SharedFile, DirectReadsThroughWritableDescriptorsShareTheLock) {
  scenario({}, [](Cluster& cluster) {
    const std::array nodes{&cluster.mount("a"), &cluster.mount("b")};
    nodes[0]->put("f", std::string(kBlockBytes, 'x'));
    const std::array files{nodes[0]->open("f", O_RDWR | O_DIRECT),
                           nodes[1]->open("f", O_RDWR | O_DIRECT)};
    const std::uint64_t before = releases(*nodes[0]) + releases(*nodes[1]);
    for (int i = 0; i < 40; ++i) ASSERT_EQ(nodes[i % 2]->read(files[i % 2], 0, 1), "x");
    EXPECT_EQ(releases(*nodes[0]) + releases(*nodes[1]) - before, 1U);
  });
}

TEST(SharedFile, ReadersThatOpenForWritingShareTheLock) {
  scenario({}, [](Cluster& cluster) {
    const std::array nodes{&cluster.mount("a"), &cluster.mount("b"), &cluster.mount("c")};
    const std::string data(kBlockBytes, 'x');
    nodes[0]->put("f", data);
    const auto take_turns = [&](int count) {
      for (int i = 0; i < count; ++i) {
        const File file = nodes[i % 3]->open("f", O_RDWR);
        ASSERT_EQ(read_page(*nodes[i % 3], file, 0), data);
        nodes[i % 3]->close(file);
      }
    };
    const auto total = [&] {
      return releases(*nodes[0]) + releases(*nodes[1]) + releases(*nodes[2]);
    };
    take_turns(12);
    const std::uint64_t before = total();
    take_turns(60);
    EXPECT_EQ(total(), before);
    rt::sleep_for(11s);
    EXPECT_FALSE(nodes[0]->open("f", O_RDWR).direct) << "the sharing has ended";
  });
}

TEST(SharedFile, WritableOpenOverCachedPagesTakesTheExclusiveLock) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("f", "old");
    rt::sleep_for(2s);
    const File reader = a.open("f", O_RDONLY);
    a.kernel().took_pages(reader.ino, 0, a.read(reader, 0, kBlockBytes), /*end_of_file=*/true);
    const File other = b.open("f", O_RDONLY);
    const File mapped = a.open("f", O_RDWR);
    EXPECT_TRUE(mapped.direct);
    a.kernel().on_writeback([&](Ino, std::uint64_t offset, const std::string& bytes) {
      EXPECT_EQ(a.write(mapped, offset, bytes, {.writeback = true}), 0);
    });
    ASSERT_TRUE(a.kernel().store(mapped.ino, 0, "new"));
    EXPECT_EQ(b.read(other, 0, 3), "new");
  });
}

TEST(SharedFile, WriteOnlyDescriptorLeavesPagesShared) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("f", std::string(kBlockBytes, 'x'));
    a.open("f", O_WRONLY | O_APPEND);
    const File reader = a.open("f", O_RDONLY);
    read_page(a, reader, 0);
    EXPECT_EQ(b.get("f").size(), kBlockBytes);
    EXPECT_TRUE(a.kernel().has_pages(reader.ino));
  });
}

TEST(SharedFile, ReadThatAWritableOpenOvertakesCachesNothingUnderTheSharedLock) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("f", std::string(4 * kBlockBytes, 'x'));
    const File reader = a.open("f", O_RDONLY), other = b.open("f", O_RDONLY);
    a.device().set_options({.latency_min = 500ms, .latency_max = 500ms});
    rt::Future<std::string> page;
    a.spawn([&] { page.set(read_page(a, reader, 1)); });
    rt::sleep_for(1ms);
    a.open("f", O_RDWR);
    b.fstat(other);
    EXPECT_EQ(page.get(), std::string(kBlockBytes, 'x'));
    EXPECT_EQ(a.node().locks().usable(kRootFamily).files.at(reader.ino.index()),
              meta::LockMode::kExclusive);
  });
}

TEST(SharedFile, DaemonCachesForADescriptorThatBypassesThePageCache) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    std::string data(kMiB, 'x');
    a.put("f", data);
    const File first = a.open("f", O_RDWR), second = b.open("f", O_RDWR);
    const File uncached = b.open("f", O_RDWR | O_DIRECT);
    b.device().set_options({.latency_min = 1ms, .latency_max = 1ms});
    const auto needs_device = [&](const File& file) {
      const Time begin = rt::now();
      EXPECT_TRUE(b.read(file, 0, kMiB) == data);
      return rt::now() - begin >= 1ms;
    };
    EXPECT_TRUE(needs_device(uncached));
    EXPECT_TRUE(needs_device(second));
    EXPECT_FALSE(needs_device(second));
    for (const auto& [node, file] : {std::pair(&b, second), std::pair(&a, first)}) {
      const std::string_view change = node == &a ? "by a" : "by b";
      ASSERT_EQ(node->write(file, 50'000, change), 0);
      ASSERT_EQ(node->fsync(file), 0);
      data.replace(50'000, change.size(), change);
      EXPECT_TRUE(needs_device(second));
      EXPECT_FALSE(needs_device(second));
    }
  });
}

// Node a has a file open for writing, with 1 MiB in its page cache.
void with_cached_file(const std::function<void(Cluster&, Mount& a, Mount& b, const File&)>& body) {
  scenario({}, [&](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    const File file = a.open("f", O_CREAT | O_RDWR);
    const std::string data(kMiB, 'x');
    a.kernel().wrote_pages(file.ino, 0, data);
    ASSERT_EQ(a.write(file, 0, data), 0);
    body(cluster, a, b, file);
  });
}

TEST(SharedFile, StatKeepsTheWritersPagesAndReportsOnlyDurableState) {
  with_cached_file([](Cluster&, Mount& a, Mount& b, const File& file) {
    const fs::Attr seen = b.stat("f"), own = a.fstat(file);
    EXPECT_EQ(std::tuple(seen.size, seen.blocks512, seen.mtime),
              std::tuple(own.size, own.blocks512, own.mtime));
    ASSERT_EQ(a.write(file, kMiB, "more"), 0);
    EXPECT_EQ(b.stat("f").size, kMiB + 4);
    EXPECT_TRUE(a.kernel().has_pages(file.ino));
    a.crash();
    EXPECT_TRUE(b.get("f") == std::string(kMiB, 'x') + "more");
  });
}

TEST(SharedFile, AnswerToAQueryCountsTheBlocksOfASparseFile) {
  with_cached_file([](Cluster&, Mount& a, Mount& b, const File& file) {
    for (std::uint64_t i = 0; i < 100; ++i) ASSERT_EQ(a.write(file, (2 + i) * kMiB, "x"), 0);
    EXPECT_EQ(b.stat("f").blocks512, (kMiB + 100 * kBlockBytes) / 512);
    EXPECT_TRUE(a.kernel().has_pages(file.ino));
  });
}

TEST(SharedFile, AnswerToAQueryIsNotCachedAndServesNoOpen) {
  with_cached_file([](Cluster&, Mount& a, Mount& b, const File& file) {
    const fs::Entry entry = *b.fs().lookup({}, kRootIno, "f");
    EXPECT_EQ(std::tuple(entry.ino, entry.entry_timeout, entry.attr_timeout),
              std::tuple(file.ino, Nanos{0}, Nanos{0}));
    EXPECT_TRUE(a.kernel().has_pages(file.ino));
    b.kernel().begin_open(0);
    EXPECT_EQ(b.lookup("f"), 0);
    EXPECT_FALSE(a.kernel().has_pages(file.ino));
  });
}

TEST(SharedFile, AnOpenAfterAnAnswerCorrectsTheKernelsSize) {
  with_cached_file([](Cluster&, Mount& a, Mount& b, const File& file) {
    b.kernel().on_question([&b](Ino ino) { return b.fs().known_attributes(ino); });
    b.kernel().took_attr(b.stat("f"), 0s);
    ASSERT_EQ(a.write(file, kMiB, "more"), 0);
    const File reader{file.ino, b.fs().open({}, file.ino, O_RDONLY)->handle};
    EXPECT_EQ(b.read(reader, 0, 1), "x");
    EXPECT_EQ(b.kernel().size(file.ino), kMiB + 4);
    b.close(reader);
  });
}

TEST(SharedFile, TheLookupAfterAStaleReplyTakesTheLock) {
  with_cached_file([](Cluster&, Mount& a, Mount& b, const File& file) {
    const Ino deleted(file.ino.family(), file.ino.index() + 1);
    EXPECT_EQ(b.fs().getattr(deleted).error(), Reason::kStale);
    ASSERT_TRUE(a.kernel().has_pages(file.ino));
    EXPECT_EQ(b.lookup("f"), 0);
    EXPECT_FALSE(a.kernel().has_pages(file.ino));
  });
}

TEST(SharedFile, FrequentStatsGetTheLock) {
  with_cached_file([](Cluster& cluster, Mount&, Mount& b, const File& file) {
    for (int i = 0; i < 17; ++i) ASSERT_EQ(b.fstat(file).size, kMiB);
    const Revision before = cluster.etcd().revision();
    for (int i = 0; i < 100; ++i) ASSERT_EQ(b.fstat(file).size, kMiB);
    EXPECT_EQ(cluster.etcd().revision(), before);
  });
}

TEST(SharedFile, NamesStayCachedBesideASlowWriterOnly) {
  const auto configure = [](daemon::NodeConfig& c) {
    c.locks.sharing.mode = cluster::SharingMode::kMove;
  };
  for (const Nanos interval : {1000ms, 100ms, 10ms})
    scenario({.configure = configure}, [&](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b");
      a.put("page", "data");
      for (int change = 0; change < 10; ++change) {
        a.put("new", "data");
        ASSERT_EQ(a.rename("new", "cache"), 0);
        for (int i = 0; i < 20; ++i) ASSERT_EQ(b.lookup("page"), 0);
        const Nanos timeout = b.fs().lookup({}, kRootIno, "page")->entry_timeout;
        if (change >= 6) {
          EXPECT_EQ(timeout > Nanos{0}, interval > 50ms) << interval / 1ms << " ms";
        }
        rt::sleep_for(interval);
      }
    });
}

// Each process calls `operate` with its number and a counter, until that returns false.
struct Writers {
  using Operate = std::function<bool(Mount&, const File&, std::uint64_t me, std::uint64_t n)>;
  std::array<Nanos, 2> pauses;
  Operate operate;
  int flags = O_RDWR;
  cluster::SharingMode forwarding = cluster::SharingMode::kAutomatic;
};
struct Throughput {
  double per_second = 0;
  std::array<Nanos, 2> longest{};  // operation of each process
  std::array<std::uint64_t, 2> operations{};
};

// A busy process is preempted for 2 ms every 100 operations or so.
Throughput measure(unsigned nodes, const Writers& writers, std::uint64_t file_bytes = 0) {
  Throughput out;
  const auto configure = [&](daemon::NodeConfig& c) { c.locks.sharing.mode = writers.forwarding; };
  scenario({.configure = configure}, [&](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const std::array mounts{&a, nodes == 2 ? &cluster.mount("b") : &a};
    a.put("f", std::string(file_bytes, 'x'));
    ASSERT_EQ(a.syncfs(), 0);
    const std::array files{mounts[0]->open("f", writers.flags),
                           mounts[1]->open("f", writers.flags)};
    rt::sleep_for(1s);
    const Time begin = rt::now();
    int running = 2;
    for (std::uint64_t me = 0; me < 2; ++me) {
      mounts[me]->kv().set_options({.latency_min = 400us, .latency_max = 600us});
      mounts[me]->device().set_options({.latency_min = 50us, .latency_max = 150us});
      mounts[me]->spawn([&, me, file = files[me]] {
        for (bool more = true; more;) {
          const Time start = rt::now();
          more = writers.operate(*mounts[me], file, me, out.operations[me]++);
          out.longest[me] = std::max(out.longest[me], rt::now() - start);
          const bool preempted = writers.pauses[me] < 1ms && random_below(100) == 0;
          rt::sleep_for(preempted ? 2ms : writers.pauses[me]);
        }
        EXPECT_EQ(mounts[me]->fsync(file), 0);
        --running;
      });
    }
    while (running > 0) rt::sleep_for(1ms);
    out.per_second = static_cast<double>(out.operations[0] + out.operations[1]) /
                     std::chrono::duration<double>(rt::now() - begin).count();
  });
  return out;
}

// The two processes of one node run in parallel, so two nodes can reach half of that at best.
void expect_long_turns(const Writers& writers, std::uint64_t file_bytes, double least_share) {
  const Throughput one = measure(1, writers, file_bytes), two = measure(2, writers, file_bytes);
  EXPECT_GT(two.per_second, least_share * one.per_second);
  EXPECT_LT(std::max(two.longest[0], two.longest[1]), 300ms);
}

TEST(SharedFile, InterleavedRecordsGetLongTurns) {
  const std::string record(10'000, 'r');
  const auto write = [&](Mount& mount, const File& file, std::uint64_t me, std::uint64_t n) {
    return mount.write(file, (2 * n + me) * record.size(), record) == 0 && n < 1500;
  };
  expect_long_turns({{150us, 150us}, write, O_WRONLY}, 0, 0.33);
}

TEST(SharedFile, DirectWritesToSeparateRegionsGetLongTurns) {
  const std::string block(kBlockBytes, 'r');
  const auto rewrite = [&](Mount& mount, const File& file, std::uint64_t me, std::uint64_t n) {
    const std::uint64_t at = (me * 512 + random_below(512)) * kBlockBytes;
    EXPECT_EQ(mount.write(file, at, block), 0);
    EXPECT_TRUE(mount.read(file, at, kBlockBytes) == block);
    return n < 2000;
  };
  expect_long_turns({{100us, 100us}, rewrite, O_RDWR | O_DIRECT}, 4 * kMiB, 0.4);
}

// A forwarding service would end the turns, and its start can take 25 ms (kGuardedGrantCheck).
TEST(SharedFile, PacedWriterWaitsNoLongerThanAnOrdinaryTurn) {
  for (const Nanos other : {5000us, 100us}) {
    std::array<bool, 2> done{};
    const auto append = [&](Mount& mount, const File& file, std::uint64_t me, std::uint64_t n) {
      EXPECT_EQ(mount.write(file, 0, "line\n", {.append = true}), 0);
      done[me] = me == 0 ? n == 20 : done[0];
      return !done[me];
    };
    const Throughput two =
        measure(2, {{5ms, other}, append, O_WRONLY | O_APPEND, cluster::SharingMode::kMove});
    EXPECT_LT(two.longest[0], other == 5ms ? 8ms : 48ms);
    EXPECT_LT(two.longest[1], 8ms) << "the paced writer returns the lock at once";
  }
}

}  // namespace
}  // namespace etcfs::sim
