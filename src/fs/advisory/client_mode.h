// ClientMode: the lists of another master (kClient), and those whose key names a master
// (docs/architecture/lock-masters.md). A client knows its own entries, and never claims more than
// the master has for it: a release counts from when it is sent, a lock from when it is confirmed.
// After any failure the request runs again, once the key has the whole list. All members block.
#pragma once

#include "fs/advisory/local_locks.h"
#include "fs/advisory/master_mode.h"

namespace etcfs::fs {

class ClientMode final : public ListMode {
 public:
  struct Deps {
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    Tenures& tenures;
    const LockNode& node;
    LockFiles& files;
    LocalLocks& local;
    cluster::Sharing& sharing;
    KeyMode& key_mode;
    MasterMode& master_mode;
  };
  explicit ClientMode(const Deps& deps) : d_(deps) {}

  Result<LockOutcome> apply(LockFile& file, const ListChange& change) override;
  void on_notice(const peer::PeerId& master, const meta::LockCall& call);
  Result<void> store_all(const meta::TenureId& tenure);  // once the tenure has ended

 private:
  Result<void> reach_master(LockFile& file, const LockOp* op);
  Result<void> attach(LockFile& file, const meta::Delegation& delegation);
  Result<void> take_from_tenure(LockFile& file, const meta::TenureId& tenure);
  Result<LockOutcome> call_master(LockFile& file, const LockOp* op);
  Result<void> store_own_entries(LockFile& file, const meta::TenureId& tenure);
  void drop_idle_files();

  const Deps d_;
  Time last_drop_{};
};

}  // namespace etcfs::fs
