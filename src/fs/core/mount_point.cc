// The root directory answers stat(2) and open(2) in every state, so that df(1) and programs that
// monitor mounts never hang. Without a lease the reply is the root's last known state.
#include <memory>

#include "fs/core/core.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kLeaseCheck = 20ms;
}  // namespace

Result<void> Core::load_root() {
  ETCFS_TRY(const auto reply, this->reader.range({.key = d.keys.inode(kRootIno)}));
  if (this->cache.root()) return {};
  if (reply.kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(meta::Inode record, meta::decode_inode(reply.kvs[0].value));
  const auto inode = std::make_shared<InodeState>();
  inode->ino = kRootIno;
  inode->rec = std::move(record);
  this->cache.set_root(inode);
  return {};
}

// The lock request runs in a fiber of its own, because it waits for as long as etcd is away.
bool Core::root_unreachable() {
  for (std::optional<TaskSet> request;;) {
    if (!this->lease.serving()) return true;
    if (this->lifecycle.closed() || Attempt(this->attempts).names(kRootFamily, LockMode::kShared))
      return false;
    if (!request) request.emplace(this->lifecycle, this->pending);
    if (request->done())
      request->start([this] {
        const GatePass pass = this->lifecycle.enter();
        Attempt attempt(this->attempts);
        if (!pass || attempt.names(kRootFamily, LockMode::kShared)) return;
        attempt.hint(kRootFamily, {LockMode::kShared, LockMode::kShared});
        if (!attempt.satisfy()) rt::sleep_for(kLeaseCheck);
      });
    const rt::WaitScope wait_scope(rt::WaitCause::kLock);
    request->wait_for(kLeaseCheck);
  }
}

}  // namespace etcfs::fs
