#include "sim/volumes/host.h"

#include <fcntl.h>

#include <optional>

#include "base/log.h"
#include "daemon/node.h"
#include "fs/lifecycle/request_context.h"
#include "sim/host/control.h"
#include "sim/scenarios/cluster.h"

namespace etcfs::sim {
namespace {

// A write of a dead process arrives within kLateWrite, and so within the grace period.
constexpr Nanos kLateWrite = 4s, kInPlaceGrace = 4'400ms;

}  // namespace

Host::Host(Cluster& cluster, std::string name, cluster::FenceAgent* agent)
    : SimHost(cluster.etcd(), cluster.disk(), cluster.network(), std::move(name)),
      cluster_(cluster),
      agent_(agent),
      supervisor_(rt::Runtime::current(), "supervisor") {
  on_fenced = [this] {
    knows_fence_ = true;
    changed_.notify_all();
  };
  on_exit = [this] {
    ETCFS_LOG_INFO("sim: the process ends", log::field("node", this->name()));
    up_ = knows_fence_ = false;
    changed_.notify_all();
  };
  supervisor_.spawn([this] { supervise(); });
}

Host::~Host() {
  supervisor_.kill();
  crash();
}

void Host::start() {
  wanted_ = true;
  changed_.notify_all();
}

void Host::wait_until_up() {
  if (!changed_.wait_until(rt::now() + kHang, [&] { return up_; }))
    cluster_.fail(name() + " does not come up");
}

void Host::supervise() {
  for (;;) {
    changed_.wait([&] { return running() ? knows_fence_ : wanted_; });
    if (running()) crash();
    rt::sleep_until(down_until_);
    // A new process waits for the node's lock on the device.
    while (has_orphaned_io()) rt::sleep_for(20ms);
    boot();
  }
}

void Host::boot() {
  const std::optional<Epoch> inherited = std::exchange(restarted_in_, {});
  const auto configure = [this](daemon::NodeConfig& config) {
    config.locks.in_place_grace = kInPlaceGrace;
    config.fence_agent = agent_;
    if (agent_ != nullptr) config.membership.fence_agent = "simulated";
    if (cluster_.options().configure) cluster_.options().configure(config);
  };
  begin_process({.device = {.turn = write_delay, .late_max = kLateWrite},
                 .journal = true,
                 .configure = configure});
  std::optional<Result<void>> started;
  spawn([&] {
    const Result<void> result = start_node();
    if (result) release_inherited_files();
    started = result;
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kHang, [&] { return started || !running(); }))
    cluster_.fail("the start of " + name() + " hangs");
  if (!running()) return;
  if (!*started) {
    // A late heartbeat of the previous process looks like a live node with this name.
    if (started->error() != Reason::kBusy && started->error() != Reason::kFenced)
      cluster_.fail(name() + " does not start: " + std::string(reason_name(started->error())));
    return crash();
  }
  // A late write can delay a successor beyond the TTL. Each fenced node starts afresh here, because
  // the checks do not expect the errors that report its lost changes.
  if (inherited && *inherited != node().epoch()) return crash();
  publish();
  up_ = true;
  lose_messages(message_loss_);
  changed_.notify_all();
}

// The programs of the previous process have gone.
void Host::release_inherited_files() {
  for (const fs::OpenDescriptor& open : node().fs().open_descriptors()) {
    if (open.flags & O_PATH) continue;  // the daemon's own
    spawn([&fs = node().fs(), open] {
      (void)(open.directory ? fs.releasedir(open.ino, open.handle)
                            : fs.release(open.ino, open.handle, 0));
    });
  }
}

Result<void> Host::run(const std::string& what,
                       const std::function<Result<void>(fs::Filesystem&)>& body) {
  wait_until_up();
  const unsigned before = exits();
  std::optional<Result<void>> result;
  spawn([&] {
    const fs::RequestContext context;
    const Result<void> answer = body(node().fs());
    memory().commit();
    node().fs().answered(0);
    result = fenced() && !answer ? Reason::kUnknown : answer;
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kHang, [&] { return result || exits() != before; }))
    cluster_.fail(what + " hangs on " + name());
  return result.value_or(Reason::kUnknown);
}

void Host::unmount() {
  wanted_ = false;
  const auto stopped = run("unmount", [this](fs::Filesystem&) { return node().stop(); });
  cluster_.require(stopped ? 0 : reason_errno(stopped.error()), "unmount of " + name());
  crash();
}

Result<void> Host::control(const meta::ControlRequest& request, meta::ControlReply& reply) {
  return run("control request",
             [&](fs::Filesystem& fs) { return send_control(fs, request, reply); });
}

void Host::crash_for(Nanos downtime) {
  if (!up_) return;
  stay_down_for(downtime);
  crash();
}

void Host::restart_process() {
  if (!up_) return;
  restarted_in_ = epoch();
  end_process();
}

void Host::lose_messages(unsigned per_10000) {
  message_loss_ = per_10000;
  if (up_)
    set_message_faults({.lose_request = per_10000, .lose_reply = per_10000, .late = per_10000});
}

}  // namespace etcfs::sim
