// DirectoryLocks: extends the flocks on directories, which the kernel keeps by itself, to the
// cluster (docs/architecture/advisory-locks.md#locks-on-directories).
//
// A node takes a directory's lock in its use list for as long as a local program has the kernel's.
// While another node has it, this daemon holds a local flock as its proxy. A local lock that was in
// the way of a proxy conflicts, and its holder's changes are refused.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <vector>

#include "cluster/membership.h"
#include "fs/advisory/host/directory_holders.h"
#include "fs/advisory/host/flock_sampler.h"
#include "fs/advisory/host/node_flock.h"
#include "fs/advisory/host/use_lists.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/open/open_file_table.h"
#include "peer/channel.h"

namespace etcfs::fs {

class DirectoryLocks {
 public:
  struct Deps {
    const KernelCoherence& kernel;
    HostLocks* host;       // if it is null, open() and claim() must not be called
    Processes* processes;  // may be null
    peer::Channel& channel;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    OpenFileTable& opens;
    FileIo& io;
    UseLists& lists;
    const cluster::Membership& membership;
    std::uint64_t generation;
  };
  explicit DirectoryLocks(const Deps& deps) : d_(deps) {}

  void start();  // after the lists, and with the inherited handles
  void stop();   // blocks

  // After a fence. inherit() precedes start(). The node then keeps the ended epoch's locks that no
  // other node has taken, until end_rejoin(). lost_locks() blocks, and lists the others' holders.
  const DirectoryHolders& holders() const { return holders_; }
  void inherit(const DirectoryHolders& ended) {
    holders_ = ended;
    rejoins_ = true;
  }
  Result<std::vector<LockOrigin>> lost_locks();
  void end_rejoin();

  // Runs `open` for a program once the proxy is in place. See DirectoryHolders for `opener`.
  // Blocks.
  Result<OpenReply> open(Ino ino, std::int32_t opener,
                         const std::function<Result<OpenReply>()>& open);
  void on_close(Ino ino, Handle handle);

  bool concern_others() const;  // false: no other node needs to know of local locks
  std::size_t open_count() const { return open_.size(); }
  bool is_open(Ino ino) const { return open_.contains(ino); }
  // The open directories on which a program may have a lock that the cluster does not know, and
  // those of them on which such a lock may conflict.
  const std::set<Ino>& uncovered() const { return uncovered_; }
  const std::set<Ino>& exposed() const { return exposed_; }
  bool covers(Ino ino, FlockMode mode) const;  // claim() would return at once
  // The thread of `access` holds this lock. Blocks until the node does too. kNoLocks: the access is
  // refused. kStale: the open has waited for another node, and the kernel must repeat it.
  Result<void> claim(Ino ino, FlockMode mode, const ProgramAccess& access);

 private:
  struct Directory {
    LocalFlock local;
    Time known_at{};          // an earlier sample cannot lower `local`
    Time wakes_until{};       // until then, a waiter that was let in may not have the lock yet
    std::int32_t holder = 0;  // a thread that has had the lock
    unsigned claims = 0;      // in progress; no sample lowers `local` meanwhile
    FlockMode proxy = FlockMode::kNone;
    FlockMode kept = FlockMode::kNone;        // for the rejoin
    FlockMode limit = FlockMode::kExclusive;  // the node's entry is being lowered to this mode
    // Other nodes have held this mode without a proxy, and no local lock has been ruled out since.
    FlockMode exposure = FlockMode::kNone;
    std::optional<Time> conflict_since;
    bool refused = false;  // lasts as long as the exposure
    bool running = false, outdated = false;
  };

  FlockStanding standing(Ino ino) const;
  void classify(Ino ino);
  void count_open(Ino ino);
  void count_close(Ino ino);
  void on_list_changed(Ino ino);
  bool needs_samples() const;
  void on_sample(const FlockTable& table, Time began);
  Directory* note_held(Ino ino, FlockMode mode);
  void note_conflict(Ino ino, bool conflicts = true);
  void end_exposure(Ino ino, Directory& directory);

  void reconcile_soon(Ino ino);
  void await_reconciled(Ino ino, Time deadline);
  Result<void> reconcile(Ino ino, Directory& directory);
  Result<void> set_proxy(Ino ino, Directory& directory, FlockMode mode);

  void ask_holders(Ino ino);
  std::string answer_question(const peer::Request& request);
  Result<void> await_lock(Ino ino, Directory& directory, FlockMode mode,
                          const ProgramAccess& access);
  bool may_lie_in(Ino ino, Ino directory) const;

  const Deps d_;
  FlockSampler sampler_{d_.lifecycle, d_.host, [this] { return needs_samples(); },
                        [this](const FlockTable& table, Time began) { on_sample(table, began); }};
  std::map<Ino, unsigned> open_;          // handles, and opens in progress
  std::map<Ino, Directory> directories_;  // only those with a lock here or a proxy
  std::set<Ino> uncovered_, exposed_;
  std::set<Ino> unproven_;  // open since before start(); another node may have had their lock
  DirectoryHolders holders_;
  bool rejoins_ = false;
  rt::Condition reconciled_;
};

}  // namespace etcfs::fs
