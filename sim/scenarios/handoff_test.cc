// What a lock handoff costs and carries when several nodes use one directory or tree.
#include "daemon/node.h"
#include "fs/lifecycle/request_context.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Counts the commits that put or delete a key of one kind.
class CommitCounter {
 public:
  CommitCounter(Cluster& cluster, std::string_view kind) : etcd_(cluster.etcd()) {
    etcd_.set_observer([this, prefix = cluster.keys().all(kind)](const meta::WatchEvent& event) {
      if (event.kv.key.starts_with(prefix)) revisions_.insert(event.kv.mod_revision);
    });
  }
  ~CommitCounter() { etcd_.set_observer({}); }
  std::size_t count() const { return revisions_.size(); }

 private:
  SimKvServer& etcd_;
  std::set<Revision> revisions_;
};

// Forwarding would replace the handoffs that a test counts.
ClusterOptions with_handoffs() {
  return {.configure = [](daemon::NodeConfig& config) {
    config.locks.sharing.mode = cluster::SharingMode::kMove;
  }};
}

std::string numbered(const std::string& prefix, int number) {
  return prefix + std::to_string(number);
}

void make_tree(Mount& mount, int directories) {
  ASSERT_EQ(mount.mkdir("tree"), 0);
  for (int i = 0; i < directories; ++i) {
    ASSERT_EQ(mount.mkdir(numbered("tree/", i)), 0);
    mount.put(numbered("tree/", i) + "/f", "data");
  }
  ASSERT_EQ(mount.syncfs(), 0);
  rt::sleep_for(2s);
}

void open_directory(Mount& mount, const std::string& path) {
  ASSERT_TRUE(mount.fs().opendir(mount.stat(path).ino));
}

// With a fixed latency, the replies to one batch arrive together, as they do from a real etcd.
void fix_latency(Mount& mount) {
  mount.kv().set_options({.latency_min = 500us, .latency_max = 500us});
}

TEST(Handoff, TreeOfAnotherNodeIsReadAndRemovedInBatches) {
  scenario({}, [](Cluster& cluster) {
    constexpr int kDirectories = 300;
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    make_tree(a, kDirectories);
    fix_latency(a);
    fix_latency(b);
    open_directory(b, "tree");
    for (const bool remove : {false, true}) {
      const CommitCounter commits(cluster, "want");
      for (int i = 0; i < kDirectories; ++i) {
        const std::string directory = numbered("tree/", i);
        ASSERT_EQ(b.list(directory), NameList{"f"});
        ASSERT_EQ(b.get(directory + "/f"), "data");
        if (!remove) continue;
        ASSERT_EQ(b.unlink(directory + "/f"), 0);
        ASSERT_EQ(b.rmdir(directory), 0);
      }
      EXPECT_LT(commits.count(), kDirectories / 2U) << (remove ? "removal" : "reading");
    }
    EXPECT_EQ(a.list("tree"), NameList{});
  });
}

TEST(Handoff, RemovingSomeSiblingsLeavesTheOthersLocked) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    make_tree(a, 20);
    for (int i = 0; i < 4; ++i) {
      ASSERT_EQ(b.list(numbered("tree/", i)), NameList{"f"});
      ASSERT_EQ(b.unlink(numbered("tree/", i) + "/f"), 0);
      ASSERT_EQ(b.rmdir(numbered("tree/", i)), 0);
    }
    rt::sleep_for(1s);
    a.chdir("tree/4");
    const CommitCounter requests(cluster, "want");
    a.put("f", "changed");
    EXPECT_EQ(requests.count(), 0U);
  });
}

TEST(Handoff, AlternatingCreatesCostOneRequestAndOneRelease) {
  scenario(with_handoffs(), [](Cluster& cluster) {
    Mount* nodes[] = {&cluster.mount("a"), &cluster.mount("b")};
    const auto alternate = [&](const std::string& prefix) {
      for (int i = 0; i < 20; ++i) ASSERT_EQ(nodes[i % 2]->create(numbered(prefix, i)), 0);
    };
    alternate("first");
    const CommitCounter inode_commits(cluster, "i");
    alternate("second");
    EXPECT_LE(inode_commits.count(), 22U);
    EXPECT_EQ(nodes[0]->stat("second19").ino.v, nodes[0]->stat("second0").ino.v + 19);
  });
}

TEST(Handoff, IndexOfALostCreateIsNotReused) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    ASSERT_EQ(a.create("first"), 0);
    Ino lost;
    b.spawn([&] {
      lost = b.fs().mknod({}, kRootIno, "lost", 0644, 0)->ino;
      b.kv().set_partitioned(true);
    });
    rt::sleep_for(1s);
    b.crash();
    ASSERT_EQ(lost.v, Ino(kRootFamily, 2).v);
    ASSERT_EQ(a.create("next"), 0);
    EXPECT_EQ(a.list(""), (NameList{"first", "next"}));
    EXPECT_GT(a.stat("next").ino, lost);
  });
}

TEST(Handoff, HotFilesMoveWithTheirDirectory) {
  scenario(with_handoffs(), [](Cluster& cluster) {
    constexpr int kFiles = 50, kReplacements = 300;
    Mount* nodes[] = {&cluster.mount("a"), &cluster.mount("b"), &cluster.mount("c")};
    for (int i = 0; i < kFiles; ++i) nodes[0]->put(numbered("s", i), "data");
    const File log = nodes[0]->open("log", O_CREAT | O_WRONLY);
    const CommitCounter requests(cluster, "want");
    int running = 0;
    for (Mount* node : nodes)
      node->spawn([&, node, temporary = numbered("t", running++)] {
        for (int i = 0; i < kReplacements; ++i) {
          const auto any = [] {
            return numbered("s", int(rt::Runtime::current().random_below(kFiles)));
          };
          EXPECT_EQ(node->stat(any()).size, 4U);
          node->put(temporary, "data");
          EXPECT_EQ(node->rename(temporary, any()), 0);
          rt::sleep_for(2ms);  // longer than the idle gap, so that a turn serves few replacements
        }
        --running;
      });
    while (running > 0) rt::sleep_for(10ms);
    const std::size_t during = requests.count();
    EXPECT_LT(during, 3U * kReplacements / 4);
    rt::sleep_for(3s);
    ASSERT_EQ(nodes[0]->write(log, 0, "still mine"), 0);
    EXPECT_LE(requests.count(), during + 2) << "a file that is open for writing stays";
  });
}

void deliver_mail(Mount& mount, const std::string& name, bool by_link) {
  const File file = mount.open("tmp/" + name, O_CREAT | O_WRONLY);
  EXPECT_EQ(mount.write(file, 0, "text"), 0);
  EXPECT_EQ(mount.fsync(file), 0);
  mount.close(file);
  if (by_link) {
    EXPECT_EQ(mount.link("tmp/" + name, "new/" + name), 0);
    EXPECT_EQ(mount.unlink("tmp/" + name), 0);
  } else {
    EXPECT_EQ(mount.rename("tmp/" + name, "new/" + name), 0);
  }
}

TEST(Handoff, AMaildirMovesOnceForSeveralSyncedDeliveries) {
  for (const bool by_link : {false, true})
    scenario(with_handoffs(), [by_link](Cluster& cluster) {
      constexpr std::size_t kMessages = 200;
      Mount &sender = cluster.mount("a"), &reader = cluster.mount("b");
      for (const char* name : {"tmp", "new", "cur"}) ASSERT_EQ(sender.mkdir(name), 0);
      for (Mount* node : {&sender, &reader})  // a sync takes longer than a pause
        node->kv().set_options({.latency_min = 2ms, .latency_max = 2ms});
      const CommitCounter requests(cluster, "want");
      sender.spawn([&] {
        for (std::size_t i = 0; i < kMessages; ++i)
          deliver_mail(sender, std::to_string(i), by_link);
      });
      for (std::size_t read = 0; read < kMessages; rt::sleep_for(20ms))
        for (const std::string& name : reader.list("new")) {
          ASSERT_EQ(reader.rename("new/" + name, "cur/" + name), 0);
          EXPECT_EQ(reader.get("cur/" + name), "text");
          ++read;
        }
      EXPECT_LT(requests.count(), kMessages * 3 / 4) << (by_link ? "link" : "rename");
    });
}

// Each case breaks the chain of grants, or changes more than the history holds.
TEST(Handoff, LargeDirectoryIsCurrentWhateverHappenedToItsHistory) {
  for (const std::string_view event : {"nothing", "unmount", "crash", "long turn", "many turns"}) {
    SCOPED_TRACE(event);
    scenario(with_handoffs(), [&](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b"), &c = cluster.mount("c");
      for (int i = 0; i < 600; i++) ASSERT_EQ(a.create(numbered("f", i)), 0);
      ASSERT_EQ(b.create("by b"), 0);
      ASSERT_EQ(b.unlink("f1"), 0);
      ASSERT_EQ(b.rename("f2", "f3"), 0);
      ASSERT_EQ(b.syncfs(), 0);
      if (event == "unmount") {
        ASSERT_EQ(b.unmount(), 0);
      }
      if (event == "crash") b.crash();
      const int more = event == "long turn" ? 4200 : event == "many turns" ? 200 : 0;
      for (int i = 0; i < more; i++)
        ASSERT_EQ((more == 200 && i % 2 ? c : b).create(numbered("more", i)), 0);
      ASSERT_EQ(c.create("by c"), 0);
      EXPECT_EQ(a.lookup("f1"), ENOENT);
      EXPECT_EQ(a.stat("f3").ino, c.stat("f3").ino);
      EXPECT_EQ(a.list("").size(), 600U + more);
      EXPECT_EQ(a.list(""), c.list(""));
    });
  }
}

// Both nodes have "old" cached, and then call `change` with the kernel's lock on the directory.
void race_under_kernel_lock(Mount& a, Mount& b, const std::function<void(Mount&)>& change) {
  a.put("old", "data");
  rt::sleep_for(5s);
  for (Mount* node : {&a, &b})
    node->kernel().took_entry(kRootIno, "old", *node->fs().lookup({}, kRootIno, "old"));
  for (Mount* node : {&a, &b})
    node->spawn([node, change] {
      const SimKernelCache::DirectoryLock lock(node->kernel(), kRootIno, {});
      change(*node);
    });
}

TEST(Handoff, SimultaneousCreatesDoNotWaitForNameTimeouts) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    int done = 0;
    race_under_kernel_lock(a, b, [&](Mount& node) {
      EXPECT_EQ(node.create(&node == &a ? "by a" : "by b"), 0);
      ++done;
    });
    const Time begin = rt::now();
    while (done < 2) rt::sleep_for(1ms);
    for (Mount* node : {&a, &b}) EXPECT_TRUE(node->fs().getattr(kRootIno));
    EXPECT_LT(rt::now() - begin, 300ms);
  });
}

// The kernel moves the stale name into another directory, whose attributes it has cached.
void expect_followed_rename(Mount& node, Ino target) {
  const SimKernelCache::DirectoryLock lock(node.kernel(), target, {});
  node.kernel().took_attr(node.fs().getattr(target)->attr, 1s);
  const Time begin = rt::now();
  EXPECT_TRUE(node.fs().rename({}, kRootIno, "old", target, "new", fs::RenameMode::kReplace));
  EXPECT_LT(rt::now() - begin, 300ms);
  node.kernel().move_name(kRootIno, "old", target, "new");
  EXPECT_FALSE(node.kernel().find_attr(target));
  node.spawn([&node, target] {
    EXPECT_TRUE(node.fs().getattr(target));
    EXPECT_FALSE(node.kernel().find_name(target, "new"));
  });
  rt::sleep_for(20ms);
}

// The call that holds the kernel's lock checks the directory's permissions.
void expect_prompt_check(Mount& node) {
  constexpr std::int32_t kThread = 7;
  const fs::RequestContext context;
  node.fs().asked_by(kThread);
  node.kernel().begin_permission_check(kThread, /*of_target=*/true);
  const Time begin = rt::now();
  EXPECT_EQ(node.fs().getattr(kRootIno)->attr_timeout, Nanos{0});
  EXPECT_LT(rt::now() - begin, 100ms);
}

TEST(Handoff, NoWalkOrRenameReachesAStaleName) {
  for (const std::string_view call : {"getattr", "check", "rename", "rename here"}) {
    SCOPED_TRACE(call);
    scenario({}, [&](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b");
      ASSERT_EQ(a.mkdir("d"), 0);
      const Ino subdirectory = a.stat("d").ino;
      Mount* winner = nullptr;
      bool checked = false;
      race_under_kernel_lock(a, b, [&](Mount& node) {
        EXPECT_EQ(node.create(&node == &a ? "by a" : "by b"), 0);
        if (!winner) {
          winner = &node;
          return;
        }
        // This node has released the directory in between, and its kernel still has the name.
        ASSERT_TRUE(node.kernel().find_name(kRootIno, "old"));
        if (call == "rename here") {
          EXPECT_EQ(node.rename("old", "new"), 0);
          const auto stale = *node.kernel().find_name(kRootIno, "old");
          node.kernel().took_entry(kRootIno, "new", {.ino = stale, .entry_timeout = 500ms});
          node.spawn([&node] {
            EXPECT_TRUE(node.fs().getattr(kRootIno));
            EXPECT_FALSE(node.kernel().find_name(kRootIno, "new"));
          });
        } else if (call == "rename") {
          expect_followed_rename(node, subdirectory);
        } else if (call == "check") {
          expect_prompt_check(node);
        } else {
          EXPECT_TRUE(node.fs().getattr(kRootIno));
          EXPECT_FALSE(node.kernel().find_name(kRootIno, "old"));
        }
        checked = true;
      });
      rt::sleep_for(3s);
      EXPECT_TRUE(checked);
    });
  }
}

}  // namespace
}  // namespace etcfs::sim
