// Whole nodes on one simulated etcd and device, each with the same file open: for the tests of
// advisory locks.
#pragma once

#include <fcntl.h>
#include <gtest/gtest.h>

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/log.h"
#include "daemon/node.h"
#include "sim/host/mkfs.h"
#include "sim/host/sim_host.h"

namespace etcfs::sim::advisory {

using Kind = fs::LockRequest::Kind;
using Type = fs::LockRequest::Type;

struct Machine : SimHost {
  using SimHost::SimHost;
  fs::Handle handle = 0;  // of the file

  fs::Filesystem& fs() { return node().fs(); }
  Result<void> set(const fs::LockRequest& request, bool wait = false,
                   std::function<bool()> interrupted = {}) {
    fs::Caller caller;
    caller.interrupted = std::move(interrupted);
    return fs().setlk(caller, file, handle, request, wait);
  }
  Ino file;
};

inline fs::LockRequest lock(std::uint64_t owner, Type type = Type::kWrite, std::uint64_t start = 0,
                            std::uint64_t end = UINT64_MAX, Kind kind = Kind::kPosix) {
  return {kind, type, start, end, owner, static_cast<std::int32_t>(owner + 1000)};
}
inline fs::LockRequest unlock(std::uint64_t owner, std::uint64_t start = 0,
                              std::uint64_t end = UINT64_MAX, Kind kind = Kind::kPosix) {
  return lock(owner, Type::kUnlock, start, end, kind);
}
inline fs::LockRequest flocked(std::uint64_t owner, Type type) {
  return lock(owner, type, 0, UINT64_MAX, Kind::kFlock);
}

struct Call {  // in a fiber of its own
  std::optional<Result<void>> result;
  bool interrupted = false;
  bool ok() const { return result && *result; }
  bool failed(Reason r) const { return result && !*result && result->error() == r; }
};

class Bed {
 public:
  explicit Bed(rt::Runtime& runtime_in)
      : runtime(runtime_in), keys(kFsName), etcd(runtime), disk(runtime, 256 * kMiB, {}) {
    EXPECT_TRUE(etcd.txn(mkfs_txn(blank_super(256 * kMiB, 16 * kMiB))).done());
  }
  ~Bed() {
    for (auto& m : machines) m->crash();
  }

  Machine& boot(const std::string& name, SimKvOptions faults = {},
                const std::function<void(daemon::NodeConfig&)>& adjust = {}) {
    Machine& m = *machines.emplace_back(std::make_unique<Machine>(etcd, disk, network, name));
    m.begin_process({.kernel = {}, .configure = adjust});
    in(m, [&] {
      const auto started = m.start_node();
      ASSERT_TRUE(started) << reason_name(started.error());
      auto made = m.fs().create({}, kRootIno, "f", 0644, O_RDWR);
      EXPECT_TRUE(made);
      m.file = made->entry.ino;
      m.handle = made->open.handle;
    });
    m.set_message_faults(faults);
    return m;
  }
  // In a fiber of the machine; blocks until it is over.
  void in(Machine& m, std::function<void()> body) {
    bool done = false;
    rt::Condition changed;
    m.spawn([&] {
      body();
      done = true;
      changed.notify_all();
    });
    changed.wait([&] { return done; });
  }
  Call& start(Machine& m, const fs::LockRequest& request, bool wait = true) {
    Call& call = *calls.emplace_back(std::make_unique<Call>());
    m.spawn([&call, &m, request, wait] {
      call.result = m.set(request, wait, [&call] { return call.interrupted; });
    });
    return call;
  }
  std::optional<meta::AdvisoryLocks> key(Ino ino) {
    auto found = etcd.range({.key = keys.plock(ino)}, Revision{});
    if (found->kvs.empty()) return std::nullopt;
    auto list = meta::decode_advisory(found->kvs[0].value);
    EXPECT_TRUE(list);
    return *list;
  }

  rt::Runtime& runtime;
  meta::Keys keys;
  SimKvServer etcd;
  SimDisk disk;
  SimNetwork network;
  std::vector<std::unique_ptr<Call>> calls;
  std::vector<std::unique_ptr<Machine>> machines;
};

inline void run(std::uint64_t seed, const std::function<void(Bed&)>& body) {
  rt::Options options;
  options.simulated = true;
  options.seed = seed;
  options.stack_bytes = 256 * 1024;
  rt::Runtime runtime(options);
  const unsigned long errors_before = log::error_count();
  std::optional<Bed> bed;
  rt::Group group(runtime, "test");
  bed.emplace(runtime);
  group.spawn([&] {
    body(*bed);
    runtime.stop();
  });
  runtime.run();
  group.kill();
  bed.reset();
  EXPECT_EQ(log::error_count(), errors_before) << "a node logged an ERROR line";
}
inline void run(const std::function<void(Bed&)>& body) { run(1, body); }

inline void expect_refused(const Result<void>& r) {
  ASSERT_FALSE(r);
  EXPECT_EQ(r.error(), Reason::kWouldBlock);
}

}  // namespace etcfs::sim::advisory
