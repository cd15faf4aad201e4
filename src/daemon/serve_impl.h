// The daemon of one mount, for its parts: serve.cc (its life and its end) and serve_start.cc (all
// that must be there before the first request). Only those include this.
#pragma once

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "block/uring_device.h"
#include "daemon/fence.h"
#include "daemon/handover.h"
#include "daemon/monitoring/monitor.h"
#include "daemon/node.h"
#include "daemon/run_record.h"
#include "daemon/serve.h"
#include "fuse/holders/lock_holders.h"
#include "fuse/kernel_cache.h"
#include "fuse/session.h"
#include "fuse/standby/standby.h"
#include "rt/rt.h"

namespace etcfs::daemon {

constexpr auto kLockRetry = 5ms;
constexpr const char* kHistoryLost =
    "etcd has lost committed data; see docs/runbooks/backup-and-restore.md";

class Daemon {
 public:
  Daemon(rt::Runtime& runtime, Config config, Startup& startup, const Supervised& supervised)
      : runtime_(runtime),
        config_(std::move(config)),
        startup_(startup),
        supervised_(supervised),
        kernel_(runtime),
        beside_(runtime, "beside"),
        monitor_(runtime, config_, [this] { return monitored(); }) {}
  ~Daemon() { beside_.kill(); }

  int run();                                            // in a fiber
  void on_signal(int signal);                           // outside any fiber
  Result<void> check_settings(const std::string& uuid);  // in place of run(); see check_reload()

 private:
  Result<void> serve_metrics();
  Result<void> open_memory();
  Result<void> open_device();
  Result<void> lock_node_name();
  Result<void> connect();
  Result<void> check_vital_keys();
  Result<void> load_super();
  Result<void> choose_fence_agent();
  Result<void> agree_on_fencing();
  Result<void> start_node();
  Result<void> start_session();
  Result<void> start();
  Result<void> make_node();
  bool rejoin();
  void retire_node();
  void discard_ended_epoch();  // reports its changes as lost
  void resume_session();
  void note_loss();
  void fail_mount();
  void stay_failed();  // until the mount ends
  void wait_until_caches_expire(Time deadline);
  Result<void> reopen_device(const meta::Super& super);
  bool wait_for_device(const meta::Super& super);  // false: the mount ends
  [[noreturn]] void cannot_go_on(const std::string& why);
  void drop_pages_without_proof();  // a fiber, while a successor starts
  Time pages_until() const;
  bool mount_is_ours() const;
  void abort_our_mount();
  void tell_successor();  // a fiber
  void begin_to_end() {
    if (!std::exchange(ending_, true)) beside_.spawn([this] { end_in_time(); });
  }
  void end_in_time();  // a fiber
  NodeConfig node_config();
  Monitor::Subject monitored() const;
  std::string etcd_failed(Reason reason) const;
  void stop();

  rt::Runtime& runtime_;
  const Config config_;
  Startup& startup_;
  const Supervised supervised_;
  Handover handover_;
  const bool resumed_ = supervised_.goes_on;  // another process has served this mount before
  std::unique_ptr<block::UringDevice> device_;
  std::string etcd_cause_;  // see EtcdOptions::explain
  std::unique_ptr<meta::Kv> kv_;
  fuse::KernelCache kernel_;
  FenceChoice fence_;
  std::unique_ptr<Node> node_;
  std::shared_ptr<fs::EndedEpoch> ended_;  // until a later epoch has taken it over
  std::vector<Kept> ended_journal_;
  fuse::LockHolders holders_{runtime_, config_.lost_locks};
  std::unique_ptr<fuse::Session> session_;
  std::unique_ptr<fuse::Standby> standby_;  // before session_, if the start is slow
  std::string mounted_;                     // "major:minor" of our mount
  RunRecord mount_record_, name_record_;
  rt::Condition changed_;
  rt::Group beside_;
  Monitor monitor_;
  int signals_while_stopping_ = 0;
  Time last_signal_{};
  bool started_ = false, signalled_ = false, gone_ = false, fenced_ = false, stopping_ = false;
  bool ending_ = false, rejoining_ = false, failed_ = false;
  bool synced_ = false;  // after the unmount
  bool data_lost_ = false;
  bool pages_dropped_ = false;
  std::string uuid_;       // of the filesystem
  std::string run_name_;   // of the node on this host: with the filesystem's uuid
  std::string no_way_on_;  // why no process can go on with this mount; empty: one can
};

}  // namespace etcfs::daemon
