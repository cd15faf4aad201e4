#include "sim/volumes/host.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>

#include "base/log.h"
#include "daemon/handover.h"
#include "fs/lifecycle/request_context.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"

namespace etcfs::sim {
namespace {

// A write of a dead process arrives within kLateWrite, and so within the grace period.
constexpr Nanos kLateWrite = 4s, kInPlaceGrace = 4'400ms;

// Passes a node's requests to etcd, and calls the host's hooks around them.
class TappedKv final : public meta::Kv {
 public:
  TappedKv(Host& host, SimKv& kv, const meta::Keys& keys) : host_(host), kv_(kv), keys_(keys) {}

  Result<meta::RangeReply> range(const meta::RangeOp& op, Revision at, Time deadline) override {
    auto reply = kv_.range(op, at, deadline);
    if (const auto hook = host_.after_read) hook(op);
    return reply;
  }
  meta::TxnOutcome txn(const meta::Txn& txn, Time deadline) override {
    const bool write = changes(txn, keys_.prefix()) && !changes(txn, keys_.all("beat"));
    const Nanos patience = deadline - rt::now();
    if (const auto hook = host_.before_write; hook && write) hook(txn);
    auto outcome = kv_.txn(txn, rt::now() + patience);
    if (const auto hook = host_.after_write; hook && write) hook(txn);
    for (const meta::KvOp& op : txn.success)
      if (const auto hook = host_.after_read; hook && std::holds_alternative<meta::RangeOp>(op))
        hook(std::get<meta::RangeOp>(op));
    return outcome;
  }
  Result<std::int64_t> lease_grant(std::chrono::seconds ttl, Time deadline) override {
    return kv_.lease_grant(ttl, deadline);
  }
  Result<void> lease_keepalive(std::int64_t lease, Time deadline) override {
    return kv_.lease_keepalive(lease, deadline);
  }
  Result<void> lease_revoke(std::int64_t lease, Time deadline) override {
    return kv_.lease_revoke(lease, deadline);
  }
  Result<std::unique_ptr<meta::Watch>> watch(std::string key, std::string end, Revision from,
                                             std::function<void(const meta::WatchBatch&)> on_batch,
                                             std::function<void()> on_lost,
                                             Time deadline) override {
    return kv_.watch(std::move(key), std::move(end), from, std::move(on_batch), std::move(on_lost),
                     deadline);
  }
  Result<void> compact(Revision revision, Time deadline) override {
    return kv_.compact(revision, deadline);
  }
  Result<Status> status(Time deadline) override { return kv_.status(deadline); }

 private:
  Host& host_;
  SimKv& kv_;
  const meta::Keys& keys_;
};

}  // namespace

bool changes(const meta::Txn& txn, std::string_view prefix) {
  return std::ranges::any_of(txn.success, [&](const meta::KvOp& op) {
    if (const auto* put = std::get_if<meta::PutOp>(&op)) return put->key.starts_with(prefix);
    if (const auto* erase = std::get_if<meta::DeleteOp>(&op)) return erase->key.starts_with(prefix);
    const auto* nested = std::get_if<meta::TxnOp>(&op);
    return nested != nullptr && changes(*nested->txn, prefix);
  });
}

struct Host::Process {
  Process(Host& host, Cluster& cluster)
      : group(rt::Runtime::current(), host.name()),
        kv(cluster.etcd(), group),
        tapped(host, kv, cluster.keys()),
        kernel(rt::Runtime::current(), {.latency_max = 200us}) {}
  ~Process() {
    group.kill();
    node.reset();
  }
  Process(const Process&) = delete;
  Process& operator=(const Process&) = delete;

  rt::Group group;
  SimKv kv;
  TappedKv tapped;
  SimKernelCache kernel;
  std::unique_ptr<daemon::Node> node;
  bool fenced = false;
};

Host::Host(Cluster& cluster, std::string name, cluster::FenceAgent* agent)
    : cluster_(cluster),
      name_(std::move(name)),
      agent_(agent),
      supervisor_(rt::Runtime::current(), "supervisor") {
  supervisor_.spawn([this] { supervise(); });
}

Host::~Host() {
  supervisor_.kill();
  process_.reset();
  memory_.reset();
  if (memory_fd_ >= 0) ::close(memory_fd_);
}

daemon::Node& Host::node() { return *process_->node; }
SimKv& Host::kv() { return process_->kv; }

bool Host::fenced() const {
  const auto stored = cluster_.etcd().range({cluster_.keys().epoch(name_)}, {});
  return *meta::decode_epoch(stored->kvs.at(0).value) != epoch_;
}

void Host::start() {
  wanted_ = true;
  changed_.notify_all();
}

void Host::wait_until_up() {
  if (!changed_.wait_until(rt::now() + kHang, [&] { return up_; }))
    cluster_.fail(name_ + " does not come up");
}

void Host::supervise() {
  for (;;) {
    changed_.wait([&] { return process_ ? process_->fenced : wanted_; });
    if (process_) end_process();
    rt::sleep_until(down_until_);
    // A new process waits for the node's lock on the device.
    while (!device_idle()) rt::sleep_for(20ms);
    boot();
  }
}

bool Host::device_idle() const {
  return std::ranges::all_of(devices_, [](const auto& it) { return it.second->unfinished() == 0; });
}

void Host::boot() {
  daemon::NodeConfig config;
  const std::unique_ptr<MemoryFile> last = std::move(memory_);
  const int last_fd = std::exchange(memory_fd_, ::memfd_create("sim", MFD_CLOEXEC));
  memory_ = MemoryFile::create(memory_fd_, SIZE_MAX / 2);
  std::unique_ptr<MemoryFile> left;
  if (std::exchange(succeeds_, false)) {
    left = MemoryFile::open(last_fd);
    config.predecessor = std::make_shared<const daemon::Predecessor>(daemon::predecessor_of(*left));
  }
  if (last_fd >= 0) ::close(last_fd);
  config.memory = memory_.get();
  config.fs_name = "sim";
  config.name = name_;
  config.host = {"boot", "machine-" + name_, 1, 1, true};
  config.membership.features = meta::kKnownFeatures;
  config.locks.in_place_grace = kInPlaceGrace;
  config.fence_agent = agent_;
  if (agent_ != nullptr) config.membership.fence_agent = "simulated";
  if (cluster_.options().configure) cluster_.options().configure(config);

  devices_.emplace_back(
      Epoch{UINT64_MAX},
      std::make_unique<SimDevice>(cluster_.disk(), name_,
                                  SimDeviceOptions{.turn = write_delay, .late_max = kLateWrite}));
  process_ = std::make_unique<Process>(*this, cluster_);
  Process& process = *process_;
  std::optional<Result<void>> started;
  process.group.spawn([&] {
    process.node = std::make_unique<daemon::Node>(process.tapped, device(), process.kernel, config);
    process.node->on_fenced([this, &process] {
      process.fenced = true;
      changed_.notify_all();
    });
    const Result<void> result = process.node->start();
    // The programs of the previous process have gone.
    for (const fs::OpenDescriptor& open :
         result ? process.node->fs().open_descriptors() : std::vector<fs::OpenDescriptor>())
      process.group.spawn([&fs = process.node->fs(), open] {
        (void)(open.directory ? fs.releasedir(open.ino, open.handle)
                              : fs.release(open.ino, open.handle, 0));
      });
    started = result;
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kHang, [&] { return started.has_value(); }))
    cluster_.fail("the start of " + name_ + " hangs");
  if (!*started) {
    // A late heartbeat of the previous process looks like a live node with this name.
    if (started->error() != Reason::kBusy && started->error() != Reason::kFenced)
      cluster_.fail(name_ + " does not start: " + std::string(reason_name(started->error())));
    return end_process();
  }
  epoch_ = devices_.back().first = process.node->epoch();
  daemon::seal(*memory_, *process.node, processes_ + 1);
  up_ = true;
  lose_messages(message_loss_);
  changed_.notify_all();
}

void Host::end_process() {
  ETCFS_LOG_INFO("sim: the process ends", log::field("node", name_),
                 log::field("successor", succeeds_));
  up_ = false;
  process_.reset();
  processes_++;
  changed_.notify_all();
}

Result<void> Host::run(const std::string& what,
                       const std::function<Result<void>(fs::Filesystem&)>& body) {
  wait_until_up();
  const unsigned before = processes_;
  std::optional<Result<void>> result;
  process_->group.spawn([&, &process = *process_] {
    const fs::RequestContext context;
    const Result<void> answer = body(process.node->fs());
    memory_->commit();
    process.node->fs().answered(0);
    result = fenced() && !answer ? Reason::kUnknown : answer;
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kHang, [&] { return result || processes_ != before; }))
    cluster_.fail(what + " hangs on " + name_);
  return result.value_or(Reason::kUnknown);
}

void Host::unmount() {
  wanted_ = false;
  const auto stopped = run("unmount", [this](fs::Filesystem&) { return node().stop(); });
  cluster_.require(stopped ? 0 : reason_errno(stopped.error()), "unmount of " + name_);
  if (process_) end_process();
}

void Host::crash(Nanos downtime) {
  if (!up_) return;
  down_until_ = rt::now() + downtime;
  end_process();
}

void Host::restart_process() {
  if (!up_) return;
  succeeds_ = true;
  end_process();
}

void Host::pause(Nanos duration) {
  if (up_) process_->group.freeze(rt::now() + duration);
}

void Host::partition(Nanos duration) {
  if (!up_) return;
  const unsigned before = processes_;
  kv().set_partitioned(true);
  rt::sleep_for(duration);
  if (processes_ == before) kv().set_partitioned(false);
}

void Host::lose_messages(unsigned per_10000) {
  message_loss_ = per_10000;
  if (up_)
    kv().set_options({.lose_request = per_10000, .lose_reply = per_10000, .late = per_10000});
}

void Host::cut_off_device(Epoch last) {
  for (const auto& [epoch, device] : devices_)
    if (epoch <= last) device->cut_off();
}

}  // namespace etcfs::sim
