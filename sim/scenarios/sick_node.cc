#include "sim/scenarios/sick_node.h"

#include <fmt/format.h>

#include <deque>

#include "daemon/node.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/forwarding.h"
#include "sim/scenarios/private_tree.h"

namespace etcfs::sim {
namespace {

constexpr Nanos kSickTtl = 3s, kSickLongestRequest = 8s, kSickGrace = 1s;
// The sick node's programs use the device, and send large messages, at least this often.
constexpr Nanos kFirstUse = 1s;
constexpr Nanos kEtcdFenceTime = kFirstUse + 3 * kSickTtl;
constexpr Nanos kDeviceFenceTime = kFirstUse + kSickLongestRequest + kSickTtl + 1s;
constexpr Nanos kLongestHealthyCall = kDeviceFenceTime + kSickGrace + 2s;
constexpr std::size_t kJournalRecordBytes = 16;

Nanos draw_between(Nanos low, Nanos high) {
  return low + Nanos(random_below((high - low).count()));
}

struct Sickness {
  enum class Fence { kNever, kMay, kMust };

  std::string name;
  Fence fence = Fence::kNever;
  Nanos duration{};  // with kMust, the node is fenced by then
  SimKvOptions etcd;
  SimDeviceOptions device;
  SimDevice::Path path = SimDevice::Path::kWorking;
  SimNetworkFaults peers;
  bool on_all_nodes = false, frozen = false;

  void apply(Mount& node) const {
    node.kv().set_options(etcd);
    node.device().set_options(device);
    node.device().set_path(path);
    node.host().set_peer_faults(peers);
    if (frozen) node.freeze(duration);
  }
};

Sickness draw_link_sickness() {
  Sickness s{.name = "long delay", .fence = Sickness::Fence::kMust, .duration = kEtcdFenceTime};
  Nanos& delay = random_below(2) == 0 ? s.etcd.request_delay : s.etcd.reply_delay;
  switch (random_below(7)) {
    case 0:
      s.name = "short delay";
      s.fence = Sickness::Fence::kNever;
      delay = draw_between(10ms, 300ms);
      break;
    case 1:
      s.name = "medium delay";
      s.fence = Sickness::Fence::kMay;
      delay = draw_between(300ms, 1900ms);
      break;
    case 2:
      s.name = "loss of large requests";
      s.etcd.largest_request = 1400;
      break;
    case 3:
      s.name = "loss of large replies";
      s.fence = Sickness::Fence::kMay;  // it may need none
      s.duration = 2 * kEtcdFenceTime;
      s.etcd.largest_reply = 1400;
      break;
    case 4:
      s.name = "stalled watches";
      s.etcd.watches_stall = true;
      break;
    default:
      delay = draw_between(1900ms, 5s);
  }
  return s;
}

Sickness draw_device_sickness() {
  Sickness s{
      .name = "device outage", .fence = Sickness::Fence::kMust, .duration = kDeviceFenceTime};
  const std::uint64_t kind = random_below(4);
  if (kind == 0) s.path = SimDevice::Path::kFailing;
  if (kind == 1) s.path = SimDevice::Path::kQueueing;
  if (kind == 2) s.device.write_errors = 10'000;
  if (kind == 3) s.device.latency_max = draw_between(50ms, 2s);
  if (kind == 3 || random_below(2) == 0) {
    s.name = kind == 3 ? "slow device" : "short device outage";
    s.fence = Sickness::Fence::kNever;
    s.duration = draw_between(100ms, kSickLongestRequest - 2s);
  }
  return s;
}

Sickness draw_sickness() {
  if (random_below(12) == 0)  // the worst that a blocked log or any other call could do
    return {.name = "hung process",
            .fence = Sickness::Fence::kMust,
            .duration = 2 * kSickTtl,
            .frozen = true};
  Sickness s = random_below(2) == 0 ? draw_link_sickness() : draw_device_sickness();
  if (random_below(3) == 0) s.peers = SimNetworkFaults::random();
  if (random_below(5) != 0) return s;
  s.name += " on all nodes";
  s.on_all_nodes = true;
  s.fence = Sickness::Fence::kNever;
  const bool fails = s.path == SimDevice::Path::kFailing || s.device.write_errors > 0;
  s.duration = std::min(s.duration, fails ? kSickLongestRequest - 2s : kDeviceFenceTime - 2s);
  return s;
}

class SickNode {
 public:
  explicit SickNode(Cluster& cluster) : cluster_(cluster) {
    for (const char* name : {"a", "b", "c"})
      if (nodes_.size() < 2 || random_below(3) != 0) nodes_.push_back(&cluster.mount(name));
    sick_ = nodes_[random_below(nodes_.size())];
  }
  ~SickNode() { processes_.kill(); }

  void run() {
    const Sickness sickness = draw_sickness();
    // A commit that was lost just before the recovery has to time out first.
    const Nanos limit = kLongestHealthyCall + (sickness.on_all_nodes ? 8s : 0s);
    for (Mount* node : nodes_)
      if (node != sick_) node->set_operation_limit(limit);
    cluster_.require(sick_->mkdir("shared"), "mkdir");
    for (Mount* node : nodes_) cluster_.require(node->mkdir(node->host().name()), "mkdir");
    for (Mount* node : nodes_) start_programs(*node, node->host().name());
    rt::sleep_for(draw_between(1s, 3s));
    suffer(sickness);
    running_ = false;
    processes_.wait();
    for (PrivateTree& tree : trees_) tree.verify(*nodes_[random_below(nodes_.size())]);
    for (const auto& [path, records] : stored_) {
      const std::string data = nodes_.back()->get(path);
      for (const std::string& record : records)
        if (data.find(record) == std::string::npos || data.find(record) != data.rfind(record))
          cluster_.fail(path + " does not have this record once: " + record);
    }
  }

 private:
  void suffer(Sickness sickness) {
    if (cluster_.options().verbose)
      fmt::print(stderr, "{}: {}\n", sick_->host().name(), sickness.name);
    // An overwrite that is queued for longer than the grace period needs a fence agent.
    if (cluster_.options().in_place && sickness.fence == Sickness::Fence::kMust &&
        sickness.path == SimDevice::Path::kQueueing)
      sickness.path = SimDevice::Path::kFailing;
    may_be_fenced_ = sickness.fence != Sickness::Fence::kNever;
    for (Mount* node : nodes_)
      if (node == sick_ || sickness.on_all_nodes) sickness.apply(*node);
    rt::sleep_for(sickness.duration);
    if (sickness.fence == Sickness::Fence::kMust) {
      if (!was_fenced(*sick_)) cluster_.fail("not fenced in time: " + sickness.name);
      if (random_below(4) == 0) rt::sleep_for(kLongestHealthyCall);  // it must not return sick
    }
    for (Mount* node : nodes_) Sickness{}.apply(*node);
    rt::sleep_for(kSickTtl + 1s);
    for (Mount* node : nodes_)
      if (was_fenced(*node) && !excused(*node))
        cluster_.fail(node->host().name() + " was fenced without a cause: " + sickness.name);
  }

  static bool was_fenced(Mount& node) { return node.rejoins() > 0 || node.host().fenced(); }
  bool excused(Mount& node) const { return &node == sick_ && may_be_fenced_ && was_fenced(node); }

  bool succeeds(Mount& node, int error, const std::string& what) {
    if (error != 0 && !excused(node)) cluster_.require(error, what + " on " + node.host().name());
    return error == 0;
  }

  void repeat(Nanos pause, std::function<void()> body) {
    processes_.spawn([this, pause, body = std::move(body)] {
      for (; running_; rt::sleep_for(draw_between(0ms, pause))) body();
    });
  }

  void start_programs(Mount& node, const std::string& own) {
    cluster_.require(node.mkdir(own + "/top"), "mkdir");
    if (&node != sick_) {
      PrivateTree& tree = trees_.emplace_back(cluster_, node, own + "/top");
      repeat(1s, [&tree] { tree.step(); });
    }
    const File lock = node.open(own + "/lock", O_RDWR | O_CREAT);
    cluster_.require(node.lock(lock, {.type = fs::LockRequest::Type::kWrite, .owner = 1}), "lock");
    cluster_.require(node.fsync(lock), "fsync");
    repeat(kFirstUse, [=, this, &node] {
      if (node.holds_lost_lock(lock)) cluster_.fail("lost a lock that nobody wanted");
      const std::string link = fmt::format("{}/link{}", own, ++serial_);
      if (&node == sick_) succeeds(node, node.symlink(std::string(3000, 'x'), link), "symlink");
      append(node, own + "/journal", /*sync=*/true);
    });
    repeat(1s, [this, &node] { append(node, "shared/log", random_below(4) == 0); });
    repeat(2s, [=, this, &node] { append(node, "shared/" + own, random_below(4) == 0); });
    repeat(2s, [this, &node] { act_as_primary(node); });
  }

  void append(Mount& node, const std::string& path, bool sync) {
    File file;
    if (!succeeds(node, node.try_open(path, O_WRONLY | O_CREAT | O_APPEND, file), "open")) return;
    const std::string record = fmt::format("<{:0{}}>", ++serial_, kJournalRecordBytes - 2);
    // With a request number, the rejoined node does not execute the write a second time.
    const int error = request(node, "write", [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(node.fs().write(caller, file.ino, file.handle, 0,
                                  std::as_bytes(std::span(record)), {.append = true}));
      return {};
    });
    const bool written =
        succeeds(node, error, "write") && (!sync || succeeds(node, node.fsync(file), "fsync"));
    if (written && (sync || &node != sick_)) stored_[path].push_back(record);
    succeeds(node, node.try_close(file), "close");
  }

  void act_as_primary(Mount& node) {
    File lock;
    if (!succeeds(node, node.try_open("primary", O_RDWR | O_CREAT, lock), "open")) return;
    const std::uint64_t owner = ++serial_;
    const fs::LockRequest request{.type = fs::LockRequest::Type::kWrite, .owner = owner};
    if (succeeds(node, node.lock(lock, request, /*wait=*/true), "lock")) {
      if (primary_ && !excused(*primary_) && !excused(node)) cluster_.fail("two primaries");
      primary_ = &node;
      node.as_holder(lock, [&] { append(node, "database", /*sync=*/true); });
      rt::sleep_for(draw_between(0ms, 300ms));
      if (primary_ == &node) primary_ = nullptr;
    }
    succeeds(node, node.try_close(lock, owner), "close");
  }

  Cluster& cluster_;
  std::vector<Mount*> nodes_;
  Mount *sick_ = nullptr, *primary_ = nullptr;
  std::deque<PrivateTree> trees_;
  std::map<std::string, std::vector<std::string>> stored_;  // the records that must survive
  std::uint64_t serial_ = 1;
  rt::Group processes_{rt::Runtime::current(), "programs"};
  bool running_ = true, may_be_fenced_ = false;
};

}  // namespace

ScenarioReport run_sick_node(std::uint64_t seed, bool verbose) {
  const auto configure = [seed](daemon::NodeConfig& config) {
    config.membership.longest_request = kSickLongestRequest;
    config.locks.in_place_grace = kSickGrace;
    if (seed % 2 == 0) config.locks.sharing.mode = cluster::SharingMode::kForward;
  };
  const ClusterOptions options{.seed = seed,
                               .in_place = seed % 3 == 0,
                               .rejoin = true,
                               .journal = true,
                               .operation_limit = 120s,
                               .verbose = verbose,
                               .configure = configure,
                               .random_tuning = true};
  return Cluster::run(options, [](Cluster& cluster) { SickNode(cluster).run(); });
}

}  // namespace etcfs::sim
