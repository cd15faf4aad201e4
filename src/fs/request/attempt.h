// Attempt: gives one run of an operation's body access to the cache, and collects what is missing.
// A null result or kRetry means that the body must return kRetry. See OperationRunner.
#pragma once

#include <boost/container/small_vector.hpp>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "cluster/sharing/sharing.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/file/file_io.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/family_allocator.h"
#include "fs/load/metadata_loader.h"
#include "fs/open/open_file_table.h"
#include "fs/quota/quota_escrow.h"
#include "fs/request/volume_access.h"
#include "fs/store/transaction.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class Attempt {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    FileIo& io;
    const RemovedInodes& removed;
    cluster::Sharing& sharing;
    MetadataCache& cache;
    Damage& damage;
    const OpenFileTable& opens;
    FamilyAllocator& family_numbers;
    MetadataLoader& loader;
    DirectoryPrefetcher& prefetcher;
    QuotaEscrow& escrow;
    VolumeAccess& access;
  };
  // What an operation keeps between its attempts.
  struct Progress {
    std::string answer;  // to the query of reported()
    bool query_failed = false, flushed_for_transfer = false;
    std::map<Family, LockModes> requested;
    unsigned setbacks = 0;  // how often it has needed a requested lock again
  };
  explicit Attempt(const Deps& deps, Progress* progress = nullptr)
      : d_(deps), progress_(progress) {}

  const LockModes& usable(Family family) const { return d_.locks.usable(family); }
  // The family, with its directory loaded and locked in at least this mode.
  FamilyState* names(Family family, LockMode mode);
  // The same for a directory that must exist. kNotFound if it was removed.
  Result<FamilyState*> directory(Ino ino, LockMode mode);
  bool is_removed(Ino ino) const { return d_.removed.contains(ino) && !is_hidden(ino); }
  // The family, with this inode index locked. The inode need not be loaded.
  FamilyState* file(Family family, std::uint32_t index, LockMode mode);

  // These need a family that names() has returned.
  Result<const DirEntry*> existing(const FamilyState& family, std::string_view name);  // kNotFound
  Result<void> require_absent(const FamilyState& family, std::string_view name);       // kExists
  // The inode that an entry names. kCorrupt if it is missing.
  Result<InodeRef> named_inode(const DirEntry& entry, LockMode mode);
  // The same, with Damage::substitute() in place of that error.
  Result<InodeRef> named_or_substitute(const DirEntry& entry, Ino parent, LockMode mode);
  // The locked inode. kStale if it does not exist, or if its deletion has begun.
  Result<InodeRef> inode(Ino ino, LockMode mode);
  // A file to delete, even if that has begun. Its exclusive lock is no loan.
  Result<InodeRef> owned_inode(Ino ino);
  // For an operation that only inspects a file, before it calls inode(). If this node lacks the
  // lock, the request for it becomes a query. Returns the holder's answer, with InodeState::gone
  // set, or null.
  InodeRef reported(Ino ino);
  // The operation needs the lock after all. False if it has no answer.
  bool discard_answer();
  // The same as inode(), but kInvalid unless it is a regular file.
  Result<InodeRef> regular_file(Ino ino, LockMode mode) {
    Result<InodeRef> file = inode(ino, mode);
    if (file && !(*file)->is_regular()) return Reason::kInvalid;
    return file;
  }
  // The locked inode, or the last state of a removed directory, with InodeState::gone set.
  Result<InodeRef> inode_or_removed(Ino ino, LockMode mode);
  Result<InodeRef> inode_to_inspect(Ino ino);
  // All entries are cached or, if `small_only`, the directory has turned out to be paged.
  bool complete(FamilyState& family, bool small_only = false);
  bool entries_from(FamilyState& family, std::string_view name);  // a range from there is cached
  bool any_entry(FamilyState& family);  // one is cached, unless the directory is empty
  std::optional<Family> new_family(VolumeId volume);  // an unused family number
  void need(Family family, const LockModes& modes);
  void hint(Family family, const LockModes& modes);  // acquired too, if it is free
  void hint_all(Family family, LockMode mode) { hint(family, {mode, mode}); }
  // Requests the lock of a cached entry's file together with the missing directory lock.
  void foresee_change(Family directory, std::string_view name);
  void need_commit(StepNo step) { commit_ = step; }
  void need_flush(InodeRef inode) { flush_ = std::move(inode); }

  // Runs without any lock reserved, because it may wait for other nodes.
  void need_task(std::function<Result<void>()> task) { task_ = std::move(task); }
  void need_yield();  // between two slices of a long search

  // For the requests of programs. EROFS in a read-only volume, and ESTALE in a replaced one.
  Result<void> may_change(const InodeState& inode) const {
    return d_.access.may_change(inode.rec().volume);
  }
  Result<void> may_use(Ino ino) const { return d_.access.may_use(ino); }

  // kRetry unless the volume has room for `more`, which the body must then use at once.
  Result<void> require_quota(VolumeId volume, Amount more) {
    if (d_.escrow.ledger().fits(volume, more)) return {};
    need_task([this, volume, more] { return d_.escrow.obtain(volume, more); });
    return Reason::kRetry;
  }

  // The same for the volume, the user and the group. See meta::owned_metadata() for `owned`.
  Result<void> require_quota(const QuotaScope& scope, Amount more, std::int64_t owned) {
    if (!d_.escrow.ledger().lacking(scope, more, owned)) return {};
    need_task([this, scope, more, owned] { return d_.escrow.obtain_all(scope, more, owned); });
    return Reason::kRetry;
  }
  // kRetry unless this user and group have room for the inode, which the body then gives to them.
  Result<void> require_transfer(const InodeRef& inode, std::uint32_t uid, std::uint32_t gid);

  // The operation has had no effect yet, and its caller starts again after kRerouted.
  void allow_rerouting() { reroutable_ = true; }
  // By default, an operation waits for the commit of the forwarded changes that it would see.
  void see_uncommitted() { sees_forwarded_ = true; }
  // A truncate does not wait for committed writes whose invalidation it may be blocking.
  void note_truncate() { truncates_ = true; }
  // Ends a change of names. For a forwarded one, `receipt` first adds to the step; it gets the
  // inode that has got a new name, if any.
  void set_receipt(std::function<void(meta::Step&, Ino)> receipt) { receipt_ = std::move(receipt); }
  StepNo commit(Transaction& txn, Ino named = {}) const {
    if (receipt_) receipt_(txn.step(), named);
    return txn.commit();
  }

  Result<void> satisfy();  // fetches what is missing; blocks
  void served();           // the body has completed

 private:
  Result<InodeRef> stored_inode(Ino ino, LockMode mode);
  FamilyState* use(Family family, FamilyState* state);
  // True if the body must return kRetry. The arguments are those of ForwardedChanges::affect().
  template <class... What>
  bool awaits_forwarded(Family family, const What&... what);
  bool is_hidden(Ino ino) const {
    return !sees_forwarded_ && d_.cache.uncommitted().affect(ino, false);
  }
  bool awaits_lease(Ino ino, LockMode mode);  // the same for other nodes' attribute leases
  Result<void> fetch();
  void complete_need(cluster::LockNeed& need);
  unsigned count_setbacks();
  void reserve_earlier(cluster::LockService::Reservation& kept, Family below) const;
  cluster::LockNeed& needed(Family family);

  const Deps& d_;
  Progress* const progress_;
  bool queries_ = false, sees_forwarded_ = false, truncates_ = false, reroutable_ = false;
  bool waits_for_peers_ = false;
  std::vector<cluster::LockNeed> needs_;
  std::vector<Family> used_;
  boost::container::small_vector<std::pair<Ino, LockMode>, 2> used_files_;
  std::optional<std::pair<Ino, std::string>> entry_;
  std::optional<Ino> inode_;
  std::optional<Family> complete_;
  std::optional<std::string> page_;  // of complete_, only the entries from this name on
  bool small_only_ = false;
  std::optional<VolumeId> families_;
  std::function<Result<void>()> task_;
  std::function<void(meta::Step&, Ino)> receipt_;
  StepNo commit_;
  InodeRef flush_, extents_;
};

}  // namespace etcfs::fs
