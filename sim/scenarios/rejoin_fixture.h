// Two nodes for the scenarios in which node A is fenced and rejoins.
#pragma once

#include "fs/filesystem.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {

using fs::LockRequest;
inline constexpr LockRequest kExclusive{.type = LockRequest::Type::kWrite, .owner = 1};
inline constexpr LockRequest kShared{.type = LockRequest::Type::kRead, .owner = 1};
inline constexpr LockRequest kUnlock{.owner = 1};
inline constexpr LockRequest kWholeFlock{
    .kind = LockRequest::Kind::kFlock, .type = LockRequest::Type::kWrite, .owner = 1};
using Pid = SimProcesses::Pid;
using Pids = std::set<Pid>;

// Node A has synced the files "d/lock" and "d/data", and B has not used them.
struct Pair {
  explicit Pair(Cluster& c) : cluster(c), a(c.mount("a")), b(c.mount("b")) {
    EXPECT_EQ(a.mkdir("d"), 0);
    a.put("d/data", "old");
    lock = a.open("d/lock", O_RDWR | O_CREAT);
    data = a.open("d/data", O_RDWR);
    EXPECT_EQ(a.syncfs(), 0);
  }
  void cut() { a.kv().set_partitioned(true); }
  void heal() {
    rt::sleep_for(5s);
    a.kv().set_partitioned(false);
    a.await_rejoin(1);
  }
  // A writeback that begins now ends after the fence. The partition heals by itself.
  void cut_with_slow_device() {
    cut();
    a.device().set_options({.turn = 7s});
    b.spawn([this] {
      rt::sleep_for(5s);
      a.device().set_options({});
      a.kv().set_partitioned(false);
    });
  }
  void lock_on_b(const LockRequest& request) {
    const File file = b.open("d/lock", O_RDWR);
    EXPECT_EQ(b.lock(file, request, /*wait=*/true), 0);
    EXPECT_EQ(b.try_close(file, request.owner), 0);
  }
  bool b_is_locked_out() { return b.lock(b.open("d/lock", O_RDWR), kExclusive) == EWOULDBLOCK; }
  void compact() { EXPECT_TRUE(b.kv().compact(cluster.etcd().revision(), rt::now() + 5s)); }

  // For processes of A. Each call happens at a time of its own.
  Pid fork(Pid parent = 0) { return a.processes().fork(parent); }
  Pid service(Pid parent = 0, std::uint64_t cgroup = SimProcesses::kRootCgroup) {
    return a.processes().start_service(parent, cgroup);
  }
  void as(Pid pid, const std::function<int()>& call) {
    a.as_process(pid, [&] { EXPECT_EQ(call(), 0); });
    rt::sleep_for(1ms);
  }
  File open_as(Pid pid, const std::string& path) {
    File file;
    as(pid, [&] { return a.try_open(path, O_RDWR, file); });
    return file;
  }
  File lock_as(Pid pid, const std::string& path, const LockRequest& request = kExclusive) {
    const File file = open_as(pid, path);
    as(pid, [&] { return a.lock(file, request); });
    return file;
  }
  void write_as(Pid pid, const std::string& path) {
    const File file = open_as(pid, path);
    as(pid, [&] { return a.write(file, 0, "new"); });
    a.close(file);
  }
  void add_files(const NameList& names) {  // in "e"
    EXPECT_EQ(a.mkdir("e"), 0);
    for (const std::string& name : names) a.put("e/" + name, "old");
    EXPECT_EQ(a.syncfs(), 0);
  }
  NameList written_files() {
    NameList names = b.list("e");
    std::erase_if(names, [this](const std::string& name) { return b.get("e/" + name) != "new"; });
    return names;
  }

  Cluster& cluster;
  Mount& a;
  Mount& b;
  File lock, data;
};

inline void with_pair(const std::function<void(Pair&)>& script, bool in_place = false) {
  scenario({.in_place = in_place, .rejoin = true, .operation_limit = 60s}, [&](Cluster& cluster) {
    Pair pair(cluster);
    script(pair);
  });
}

}  // namespace etcfs::sim
