// MountPoint: lets the root directory answer stat(2) and open(2) in every state, so that df(1) and
// programs that monitor mounts never hang. Without a lease, replies use MetadataCache::root().
#pragma once

#include <memory>
#include <optional>
#include <utility>

#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/task_set.h"
#include "fs/request/attempt.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

class MountPoint {
 public:
  struct Deps {
    const meta::Keys& keys;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    const RecordReader& reader;
    MetadataCache& cache;
    const Attempt::Deps& attempts;
  };
  explicit MountPoint(const Deps& deps) : d_(deps) {}

  // Loads the root's state without a lock. Blocks.
  Result<void> load();
  const InodeState& root() const { return *d_.cache.root(); }
  // Waits until this node holds the root's lock (false) or has no lease (true).
  bool unreachable();

 private:
  static constexpr Nanos kLeaseCheck = 20ms;

  const Deps d_;
};

inline Result<void> MountPoint::load() {
  ETCFS_TRY(const auto reply, d_.reader.range({.key = d_.keys.inode(kRootIno)}));
  if (d_.cache.root()) return {};
  if (reply.kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(meta::Inode record, meta::decode_inode(reply.kvs[0].value));
  d_.cache.set_root(
      std::make_shared<InodeState>(kRootIno, std::move(record), InodeState::Origin::kDetached));
  return {};
}

// The lock request runs in a fiber of its own, because it waits for as long as etcd is away.
inline bool MountPoint::unreachable() {
  for (std::optional<TaskSet> request;;) {
    if (!d_.lease.serving()) return true;
    if (d_.lifecycle.closed() || Attempt(d_.attempts).names(kRootFamily, LockMode::kShared))
      return false;
    if (!request) request.emplace(d_.lifecycle);
    if (request->done())
      request->start([this] {
        const GatePass pass = d_.lifecycle.enter();
        Attempt attempt(d_.attempts);
        if (!pass || attempt.names(kRootFamily, LockMode::kShared)) return;
        attempt.hint(kRootFamily, {LockMode::kShared, LockMode::kShared});
        if (!attempt.satisfy()) rt::sleep_for(kLeaseCheck);
      });
    const rt::WaitScope wait_scope(rt::WaitCause::kLock);
    request->wait_for(kLeaseCheck);
  }
}

}  // namespace etcfs::fs
