// FuseFrontend: the real mount, with its FUSE session, its kernel cache and its records in /run.
#pragma once

#include <memory>
#include <string>

#include "daemon/environment/mount_records.h"
#include "daemon/environment/mount_watch.h"
#include "daemon/handover.h"
#include "daemon/lifecycle/seams.h"
#include "daemon/lifecycle/state.h"
#include "daemon/monitoring/monitor.h"
#include "fuse/barrier/sync_barrier.h"
#include "fuse/holders/lock_holders.h"
#include "fuse/kernel_cache.h"
#include "fuse/session.h"
#include "fuse/standby/standby.h"

namespace etcfs::daemon {

class FuseFrontend final : public Frontend {
 public:
  struct Deps {
    rt::Runtime& runtime;
    const Config& config;
    const Supervised& supervised;
    DaemonState& state;
    Handover& handover;
    Monitor& monitor;
    MountWatch& mount;
  };
  explicit FuseFrontend(Deps deps) : d_(deps) {}
  ~FuseFrontend() override { listeners_.kill(); }

  Result<void> prepare() override;
  Result<void> mount(fs::Filesystem& fs, const std::string& uuid) override;
  Result<void> serve() override;
  void invalidate_inherited_pages() override;

  void pause() override { session_->pause(); }
  void forget_filesystem() override { session_->forget_filesystem(); }
  void resume(fs::Filesystem& fs) override;
  void pages_are_stale(bool stale) override { session_->pages_are_stale(stale); }
  void skip_page_waits(bool skip) override { kernel_.let_go(skip); }
  void kill_lock_holders(fs::Filesystem& fs) override;

  void set_watchdog(Time expiry) override;
  void fail() override;
  void refuse(Reason reason) override;
  void unmount(bool force) override;
  void release_unmount() override;
  void stop() override;
  void abort() override;
  void report_loss(std::string_view line) override;

  fs::KernelCache& kernel() override { return kernel_; }
  fs::Processes* processes() override { return &holders_.processes(); }
  bool read_only() const override { return d_.mount.read_only(); }
  std::size_t running_handlers() const override { return session_ ? session_->under_way() : 0; }

 private:
  bool resumed() const { return d_.supervised.goes_on; }
  bool is_connected() const;
  bool is_fuseblk() const;
  Result<int> mount_anew(const std::string& signature);
  void serve_barrier(const std::string& signature);
  void record_settings();

  const Deps d_;
  fuse::KernelCache kernel_{d_.runtime};
  fuse::LockHolders holders_{d_.runtime, d_.config.lost_locks};
  std::string device_;  // "major:minor" of the mount; empty: there is none yet
  MountRecords record_;
  rt::Group listeners_{d_.runtime, "listeners"};  // a restart waits neither for /run nor for DNS
  int session_fd_ = -1;
  bool local_locks_ = false;
  bool asynchronous_release_ = false;  // known only to the process that has mounted
  std::unique_ptr<fuse::SyncBarrier> barrier_;
  std::unique_ptr<fuse::Standby> standby_;  // before session_, if a restart is slow
  std::unique_ptr<fuse::Session> session_;
  std::optional<rt::Periodic> summary_refresh_;
};

}  // namespace etcfs::daemon
