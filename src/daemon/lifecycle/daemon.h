// Daemon: takes one serving process through its phases, and decides its exit status
// (docs/architecture/daemon.md).
#pragma once

#include "daemon/lifecycle/cluster_member.h"
#include "daemon/lifecycle/inherited_pages.h"
#include "daemon/monitoring/monitor.h"

namespace etcfs::daemon {

class Daemon {
 public:
  struct Deps {
    const Config& config;
    const Supervised& supervised;
    DaemonState& state;
    Handover& handover;  // not yet open
    Backend& backend;
    Frontend& frontend;
    Process& process;
  };
  explicit Daemon(Deps deps);
  ~Daemon() { background_.kill(); }

  // Blocks until the mount has ended, and returns the exit status. A failed start and a forced stop
  // exit through Process instead.
  int run();
  void on_stop_signal(int signal);  // does not block
  Monitor::Subject monitored() const;

 private:
  Result<void> start();
  Result<void> start_session();
  Time pages_valid_until() const;
  void publish_lease();
  void exit_after_failed_start(const Err& failure);
  void exit_after_failed_resume(const Err& failure);

  Result<void> serve();
  Result<void> rejoin();
  void resume_session();
  void note_loss();
  void fail_mount();
  void kill_lock_holders();
  void stay_failed();

  Result<void> stop();
  void enforce_stop_deadline();
  int exit_status(bool data_lost);

  const Deps d_;
  ClusterMember member_;
  InheritedPages inherited_pages_;
  bool stale_pages_ = false;  // the kernel has pages of an epoch that has ended
  bool holders_killed_ = false;
  rt::Group background_;
};

}  // namespace etcfs::daemon
