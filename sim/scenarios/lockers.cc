#include "sim/scenarios/lockers.h"

#include <deque>
#include <optional>

#include "daemon/node.h"
#include "meta/schema/lock_master.h"
#include "sim/fakes/sim_network.h"
#include "sim/host/sim_host.h"

namespace etcfs::sim {
namespace {

using fs::LockRequest;

// Each round has its own directory, because a fault keeps lists from getting a master for a while.
constexpr int kLockRounds = 3;

Nanos time_below(Nanos limit) { return Nanos(random_below(limit.count())); }

struct Locker {
  Mount& node;
  std::uint64_t owner;
  int round;
  std::string path;
  File file;
  std::optional<LockRequest> wanted;  // from the start of the lock call to the end of the unlock
  std::optional<LockRequest> held;
  bool contested = false;   // another process has wanted a conflicting lock meanwhile
  bool superseded = false;  // another process got it while this node was fenced
};

bool excludes(const Locker& a, const std::optional<LockRequest>& of_a, const Locker& b,
              const std::optional<LockRequest>& of_b) {
  if (&a == &b || !of_a || !of_b || a.path != b.path || of_a->kind != of_b->kind) return false;
  return of_a->start <= of_b->end && of_b->start <= of_a->end &&
         (of_a->type == LockRequest::Type::kWrite || of_b->type == LockRequest::Type::kWrite);
}

class Lockers {
 public:
  explicit Lockers(Cluster& cluster) : cluster_(cluster) {
    for (const char* name : {"a", "b", "c", "d"})
      if (nodes_.size() < 2 || random_below(3) > 0) nodes_.push_back(&cluster.mount(name));
    for (int round = 0; round < kLockRounds; ++round) {
      cluster.require(nodes_[0]->mkdir(std::to_string(round)), "mkdir");
      for (const char* name : {"/one", "/two"}) nodes_[0]->put(std::to_string(round) + name, "");
    }
    cluster.require(nodes_[0]->syncfs(), "syncfs");
    for (Mount* node : nodes_)
      for (const char* name : {"/one", "/one", "/two"})
        for (int round = 0; round < kLockRounds; ++round) {
          const std::string path = std::to_string(round) + name;
          lockers_.push_back({*node, lockers_.size() + 1, round, path, node->open(path, O_RDWR)});
        }
  }
  ~Lockers() { processes_.kill(); }

  void run() {
    for (Mount* node : nodes_)
      if (random_below(3) == 0)
        network().set_faults(node->host().name(), SimNetworkFaults::random());
    for (; round_ < kLockRounds; ++round_) {
      for (Locker& locker : lockers_)
        if (locker.round == round_)
          processes_.spawn([this, &locker] {
            for (; locker.round == round_; rt::sleep_for(time_below(80ms))) lock_once(locker);
          });
      rt::sleep_for(500ms + time_below(1s));
      cause_faults();
      rt::sleep_for(time_below(1s));
    }
    processes_.wait();
    verify();
  }

 private:
  SimNetwork& network() { return cluster_.network(); }

  static LockRequest random_request(std::uint64_t owner) {
    LockRequest request{.type = LockRequest::Type::kWrite, .owner = owner};
    if (random_below(3) == 0) request.type = LockRequest::Type::kRead;
    if (random_below(4) == 0) {
      request.kind = LockRequest::Kind::kFlock;
    } else {
      request.start = random_below(6);
      request.end = request.start + random_below(3);
    }
    return request;
  }

  int acquire(Locker& locker, const LockRequest& request, bool wait) {
    locker.wanted = request;
    locker.contested = false;
    for (Locker& other : lockers_)
      if (excludes(locker, request, other, other.wanted)) locker.contested = other.contested = true;
    fs::Caller caller;
    caller.interrupted = [until = rt::now() + time_below(4s)] { return rt::now() >= until; };
    const int error = locker.node.call("lock", [&] {
      return locker.node.fs().setlk(caller, locker.file.ino, locker.file.handle, request, wait);
    });
    if (error != 0 && error != EWOULDBLOCK && error != EINTR) cluster_.require(error, "lock");
    if (error == EWOULDBLOCK && !locker.contested)
      cluster_.fail("a lock was refused without a conflict on " + locker.node.host().name());
    return error;
  }

  void note_held(Locker& locker, const LockRequest& request) {
    for (Locker& other : lockers_) {
      if (!excludes(locker, request, other, other.held)) continue;
      if (!other.node.host().fenced() && !other.node.holds_lost_lock(other.file))
        cluster_.fail("conflicting locks on " + locker.node.host().name() + " and " +
                      other.node.host().name());
      other.superseded = true;
    }
    locker.held = request;
  }

  void lock_once(Locker& locker) {
    LockRequest request = random_request(locker.owner);
    if (acquire(locker, request, /*wait=*/random_below(2) == 0) == 0) {
      note_held(locker, request);
      rt::sleep_for(time_below(random_below(80) == 0 ? Nanos(4s) : Nanos(40ms)));
      if (request.kind == LockRequest::Kind::kPosix && random_below(5) == 0) {
        request.type = LockRequest::Type::kRead;
        change_held(locker, request);
        rt::sleep_for(time_below(30ms));
      }
      request.type = LockRequest::Type::kUnlock;
      change_held(locker, request);
    }
    if (locker.node.holds_lost_lock(locker.file)) {
      (void)locker.node.try_close(locker.file, locker.owner);
      locker.file = locker.node.open(locker.path, O_RDWR);
    }
    locker.wanted.reset();
  }

  // A downgrade or an unlock.
  void change_held(Locker& locker, const LockRequest& request) {
    Mount& node = locker.node;
    while (locker.superseded && node.host().fenced()) rt::sleep_for(100ms);
    if (std::exchange(locker.superseded, false) && !node.holds_lost_lock(locker.file))
      cluster_.fail(node.host().name() + " took back a lock that another process has had");
    locker.held = request;
    if (request.type == LockRequest::Type::kUnlock) locker.held.reset();
    const int error = node.lock(locker.file, request);
    if (!node.holds_lost_lock(locker.file)) cluster_.require(error, "release");
  }

  // Up to two faults at once, on different nodes.
  void cause_faults() {
    const std::size_t first = random_below(nodes_.size());
    const Nanos duration = time_below(6s);
    rt::Group faults(rt::Runtime::current(), "faults");
    for (std::size_t i = 0, count = 1 + random_below(2); i < count; ++i) {
      Mount& node = *nodes_[(first + i) % nodes_.size()];
      faults.spawn([this, &node, duration] {
        rt::sleep_for(time_below(300ms));
        cause_fault(node, duration);
      });
    }
    faults.wait();
  }

  void cause_fault(Mount& node, Nanos duration) {
    const std::string& name = node.host().name();
    const std::uint64_t kind = random_below(5);
    if (kind < 2) {
      while (node.host().fenced()) rt::sleep_for(100ms);
      node.await_rejoin(0);
      return node.restart();
    }
    if (kind == 2) {
      network().set_blocked(name, nodes_[random_below(nodes_.size())]->host().name(), true);
      rt::sleep_for(duration);
      return network().heal();
    }
    fences_end_ = rt::now() + duration + 8s;
    if (kind == 3) node.freeze(duration);
    if (kind == 4) node.kv().set_partitioned(true);
    rt::sleep_for(duration);
    node.kv().set_partitioned(false);
    rt::sleep_for(1s);
  }

  void verify() {
    for (Mount* node : nodes_) network().set_faults(node->host().name(), {});
    rt::sleep_until(fences_end_);
    for (Locker& locker : lockers_)
      for (const auto kind : {LockRequest::Kind::kPosix, LockRequest::Kind::kFlock})
        for (const auto type : {LockRequest::Type::kWrite, LockRequest::Type::kUnlock})
          cluster_.require(locker.node.lock(locker.file, {kind, type, 0, UINT64_MAX, locker.owner}),
                           "the last lock");
    rt::sleep_for(14s);
    const std::string prefix = meta::tenure_prefix(cluster_.keys());
    const auto records = cluster_.etcd().range({prefix, meta::prefix_end(prefix)}, {});
    for (const meta::KeyValue& record : records->kvs) {
      const meta::TenureKey key = *meta::parse_tenure_key(cluster_.keys(), record.key);
      if (nodes_[0]->node().membership().members()[key.node] == key.epoch)
        cluster_.fail(record.key + " was left behind");
    }
  }

  Cluster& cluster_;
  std::vector<Mount*> nodes_;
  std::deque<Locker> lockers_;
  Time fences_end_{};
  rt::Group processes_{rt::Runtime::current(), "lockers"};
  int round_ = 0;
};

}  // namespace

ScenarioReport run_lockers(std::uint64_t seed, bool verbose) {
  const ClusterOptions options{.seed = seed,
                               .rejoin = true,
                               .journal = true,
                               .operation_limit = 60s,
                               .verbose = verbose,
                               .configure =
                                   [seed](daemon::NodeConfig& config) {
                                     if (seed % 5 == 0 && config.name == "c")
                                       config.peer_transport = nullptr;
                                   },
                               .random_tuning = true};
  return Cluster::run(options, [](Cluster& cluster) { Lockers(cluster).run(); });
}

}  // namespace etcfs::sim
