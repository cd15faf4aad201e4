// KeyMode: the lists in plock/<ino> (kShared), and the search for a list (kUnknown). A fiber
// follows each key that is in use: it keeps the copy current, so that waits learn of their grants,
// and moves the list into memory once no other node has used it for a while.
//
// No family lock covers a file in a snapshot, so any node creates its key with an empty list, and
// any node deletes it while the list is empty. Neither changes who holds a lock, so a lost reply or
// a late transaction does no harm.
#pragma once

#include "cluster/sharing/sharing.h"
#include "fs/advisory/local_mode.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class KeyMode final : public ListMode {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    MetadataCache& cache;
    OperationRunner& runner;
    const LockNode& node;
    LockFiles& files;
    cluster::Sharing& sharing;
    LocalMode& local_mode;
  };
  explicit KeyMode(const Deps& deps) : d_(deps) {}

  Result<LockOutcome> apply(LockFile& file, const ListChange& change) override;

  // None of these blocks.
  void follow_in_background(LockFile& file);
  // After background work on a list whose key exists in etcd. The caller has one use of the file.
  void settle(LockFile& file);
  bool awaits_fenced_holder(const LockFile& file);  // if so, the list must stay in its key

 private:
  using Sent = LockKey::Sent;
  Result<void> locate(LockFile& file);
  Result<LockOutcome> change_key(LockFile& file, const ListChange& change);
  void follow(LockFile& file);
  void come_home(LockFile& file);
  void make_local(LockFile& file);
  void delete_empty_key(LockFile& file);

  const Deps d_;
  std::set<Ino> followed_;
  std::map<NodeName, std::pair<Epoch, Time>> fenced_since_;  // when its entries were first seen
};

}  // namespace etcfs::fs
