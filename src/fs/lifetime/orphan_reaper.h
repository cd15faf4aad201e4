// OrphanReaper: decides when a file without links is deleted (docs/architecture/inode-lifetime.md).
#pragma once

#include <functional>
#include <optional>
#include <set>
#include <vector>

#include "block/space.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/request/attempt.h"
#include "fs/request/inode_writer.h"
#include "fs/store/store_limits.h"
#include "fs/store/transaction.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class OrphanReaper {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::Kv& kv;
    const meta::Keys& keys;
    meta::CommitStream& stream;
    block::Space& space;
    const RecordStore& store;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    const OpenFileTable& opens;
    OpenReferences& open_refs;
    const Attempt::Deps& attempts;
    InodeWriter& writer;
    InodeDeleter& deleter;
    // Leaves the file to the node that serves its family. False if there is none. Blocks.
    std::function<bool(Ino)> pass_on;
    // Asks the family's senders whether they use the orphan, and calls enqueue_unused() if not.
    std::function<void(const FamilyState&, Ino)> ask_senders;
  };
  explicit OrphanReaper(const Deps& deps) : d_(deps) {}

  // Removes one link in `txn`. The last one deletes the file if that is possible at once, and
  // otherwise makes it an orphan. Does not block.
  void drop_link(InodeRef inode, WallTime when, Transaction& txn);
  // After the last local close of an orphan: deletes it now or in the background.
  void delete_orphan(const InodeRef& inode);
  // Queues the file if it is an orphan once step `dropped` has withdrawn this node's open
  // reference. In that order, this node or the one that unlinks sees the other's change. The check
  // runs in the background.
  void check_after_close(Ino ino, StepNo dropped);
  void enqueue(Ino ino);
  void enqueue_unused(Ino ino) {
    unused_by_senders_.insert(ino);
    enqueue(ino);
  }
  // Queues all orphans in etcd. Blocks.
  Result<void> scan();
  // The background fiber.
  void run();

 private:
  // Deletes an orphan under its exclusive lock, unless some node has it open.
  Result<void> reap(Ino ino);
  void begin_lock_wait();
  void end_lock_wait();

  const Deps d_;
  std::vector<Ino> queue_;
  std::set<Ino> unused_by_senders_;
  // While there is work, unless it has long waited for a lock.
  std::optional<block::Space::PendingFree> pending_free_;
  std::optional<Time> lock_wait_began_;
  bool watching_lock_wait_ = false;
};

}  // namespace etcfs::fs
