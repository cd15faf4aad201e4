#include "daemon/transfer/keeper.h"

#include <optional>
#include <vector>

#include "base/log.h"
#include "daemon/environment/oom_score.h"
#include "daemon/transfer/container_process.h"
#include "daemon/transfer/holder_directory.h"
#include "fuse/recovery/cache_sweeper.h"
#include "fuse/recovery/mount_guard.h"
#include "os/namespace_pin.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kKeeperInterval = std::chrono::milliseconds(50);
constexpr int kOwnerlessChecks = 3;  // an orderly handover frees the lock for a moment too

class Keeper {
 public:
  explicit Keeper(HolderDirectory& holders) : holders_(holders) {}

  // Returns false while there may be a mount that the keeper does not hold.
  bool update(Role role) {
    if (mount_ && mount_->has_ended()) {
      ETCFS_LOG_INFO("the kept mount has ended");
      holders_.withdraw();
      invalidation_.reset();
      mount_.reset();
    }
    if (!mount_) {
      auto fetched = holders_.fetch();
      if (!fetched.mount) return fetched.certain;
      mount_ = std::move(fetched.mount);
      ETCFS_LOG_INFO("keeping a mount", log::field("mount", mount_->identity));
    }
    holders_.follow_owner(*mount_);
    const bool announced = holders_.announce(role);
    holders_.send_copies(*mount_);
    watch_owner();
    if (invalidation_) invalidation_->advance_for(kKeeperInterval);
    return announced;
  }

  bool is_last_holder() const {
    std::set<Role> others = holders_.other_roles();
    others.erase(Role::kLeaving);
    return mount_ && others.empty();
  }

 private:
  void watch_owner() {
    if (!holders_.try_lock()) {
      // Another keeper may have the lock for a moment, so only the role proves an owner.
      // The invalidation continues until that owner serves.
      if (ownerless_checks_ > 0 && holders_.other_roles().contains(Role::kOwner)) {
        ownerless_checks_ = 0;
        invalidation_.reset();
      }
      return;
    }
    const Supervised mount = mount_->borrow();
    // An owner may have come and gone between two checks.
    if (const auto last = last_to_serve(mount); std::exchange(last_server_, last) != last)
      invalidation_.reset();
    std::optional<std::vector<Ino>> files;
    if (!invalidation_ && ++ownerless_checks_ >= kOwnerlessChecks)
      files = fuse::files_with_cached_pages(std::to_array(mount.memory));  // needs the lock
    holders_.unlock();
    if (!files) return;
    ETCFS_LOG_WARN(
        "no daemon serves the mount: its requests wait until etcfs starts with the same "
        "handover-dir");
    invalidation_.emplace(mount.fuse_fd).start(*files);
  }

  HolderDirectory& holders_;
  std::optional<HeldMount> mount_;
  // While there is no owner. The next one knows whether the remaining pages are still valid.
  std::optional<fuse::CacheSweeper> invalidation_;
  std::uint64_t last_server_ = 0;
  int ownerless_checks_ = 0;
};

}  // namespace

Result<void> keep_mount(const std::string& directory, const std::string& ready_file) {
  if (::geteuid() != 0) return invalid("--keep-mount needs root");
  HolderDirectory holders;
  ReadyFile ready(ready_file);
  ETCFS_CHECK(holders.open(directory));
  ETCFS_CHECK(ready.reset());
  for (const int signal : {SIGHUP, SIGUSR2, SIGPIPE}) ::signal(signal, SIG_IGN);
  os::pin_mount_namespace();
  set_oom_score(kOomExempt);
  Keeper keeper(holders);
  while (!wait_for_stop_signal(kKeeperInterval))
    if (keeper.update(Role::kKeeper)) ready.create();
  for (bool first = true;; first = false) {
    keeper.update(Role::kLeaving);
    if (!keeper.is_last_holder()) return {};
    if (first)
      ETCFS_LOG_WARN(
          "waiting for another holder of the mount before exiting; a second signal ends the mount");
    if (wait_for_stop_signal(kKeeperInterval)) return {};
  }
}

}  // namespace etcfs::daemon
