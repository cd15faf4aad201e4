// MasterMode: the lists that this node serves (kMaster; docs/architecture/lock-masters.md). It
// takes a list into memory, applies the requests of all nodes, and stores the list again. It never
// removes an entry of an ended epoch, and keeps no journal; the key's protocol and the clients' own
// entries cover both.
#pragma once

#include "fs/advisory/key_mode.h"

namespace etcfs::fs {

class MasterMode final : public ListMode {
 public:
  struct Deps {
    meta::CommitStream& stream;
    peer::Channel& channel;
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    Tenures& tenures;
    LockNode& node;
    LockFiles& files;
    cluster::Sharing& sharing;
    KeyMode& key_mode;
  };
  explicit MasterMode(const Deps& deps) : d_(deps) {}

  Result<LockOutcome> apply(LockFile& file, const ListChange& change) override;
  std::optional<meta::Mutation> release(LockFile& file, const ListRelease& release) override;
  void forget(LockFile& file) override;

  bool wants(const LockFile& file, const LockOp& op) const;  // of a list in its key
  const AdvisoryLocks* find_list(Ino ino) const;             // null unless it is served
  bool maintain();                                           // see Tenures::Lists
  void on_epoch_raised();
  void stop();

  // These block.
  Result<void> delegate(LockFile& file);  // may leave the list in its key
  meta::LockReply on_apply(const peer::Request& request, const meta::LockCall& call);
  Result<void> store_all();  // once the tenure has ended
  Result<void> await_stores() { return d_.stream.wait_committed(last_store_); }

 private:
  struct Served {
    std::set<peer::PeerId> callers;
    std::uint64_t tickets = 0, old_tickets = 0;  // issued so far, and up to the last maintain()
    Time held_changed{};
    Revision unchanged_since;
    NodeName sole_user;  // of the last `sole_uses` requests, the first of which came at sole_since
    std::uint64_t sole_uses = 0;
    Time sole_since{};
  };

  bool may_delegate(const LockFile& file);
  LockOutcome serve(LockFile& file, const LockOp& op);
  void note_change(LockFile& file, const AdvisoryLocks& before, const NodeName& requester);
  void notify(const LockFile& file, const peer::PeerId& client, meta::LockCall::Kind kind);
  void maintain(LockFile& file);
  void store(LockFile& file);
  void store_if(const std::function<bool(const LockFile&)>& which);
  void delete_key(LockFile& file);

  const Deps d_;
  std::map<Ino, Served> served_;  // exactly the files in kMaster
  std::size_t delegating_ = 0;    // lists on their way there
  rt::Condition delegations_ended_;
  StepNo last_store_;
  Time last_served_{};
};

}  // namespace etcfs::fs
