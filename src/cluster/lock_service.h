// Family locks (design section 5; I3). One record per (family, node, epoch), written by this node
// alone, at most one change of it outstanding at any time, unknown outcomes included. Beside it may
// stand grants: what the release of another node has given to a want of this one
// (docs/protocol/family-locks.md).
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "cluster/lock_client.h"
#include "cluster/lock_modes.h"
#include "cluster/membership.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class LockService {
 public:
  using Options = LockOptions;
  using Counters = LockCounters;

  LockService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
              meta::CommitStream& stream, Membership& membership, const GrantLoader& loader,
              Options options);
  ~LockService();
  void set_client(LockClient& client);
  Result<void> start();  // watches want/; blocks
  void stop();           // refuses new acquisitions, ends the fibers; blocks
  // With a generation: what the predecessor knew is in memory again. Until then none of its records
  // is given up.
  void restored();

  // Usable now: what this node holds less what is being released. Cheap; never blocks.
  const LockModes& usable(Family family) const;
  // Blocks until every need has been granted at some moment since the call; the caller then tries
  // again and comes back if something was taken away meanwhile. Families are waited for in
  // increasing order. kFenced, kShutdown.
  Result<void> acquire(std::span<const LockNeed> needs);
  // Acquires those of `families` that are free, many per transaction, without waiting or asking:
  // for walks. Blocks. on_granted is called for those that were got.
  Result<void> acquire_ahead(std::span<const Family> families, const LockModes& modes);
  // Keeps what is held of these families for an operation that waits for something else (a commit,
  // a load), as acquire() does for one that waits for another family: for at most maximum_hold.
  class Reservation;
  std::unique_ptr<Reservation> reserve(std::span<const Family> families);
  // The same for as long as all of the directory's names are loaded, which must end some time:
  // where others have broken that off, it is for twice as long the next time.
  std::unique_ptr<Reservation> reserve_to_load(Family family);
  // Says that an operation was served under the lock (ages the minimum hold, feeds idleness).
  void note_served(Family family);
  // Says that an operation for which it was acquired waits for another family first: whoever asks
  // need not wait for it to be served.
  void note_unserved(Family family);
  // mkdir: the new family is ours from birth. Adds the record to the step and marks it held X, X.
  void adopt(meta::Step& step, Family family);
  // rmdir of a family with nothing left in it, held X, X: adds the delete of the record and forgets
  // it.
  void abandon(meta::Step& step, Family family);
  // Before these files, held X, are overwritten where they are: says so to whoever would take them
  // over if this node died. Blocks until that has committed, the first time after each taking of X;
  // else it is cheap. An error: they must not be overwritten.
  Result<void> mark_in_place(std::span<const Ino> files);
  // See LockClient::prepare_release: from now on usable(family) is `keep`.
  void close(Family family, const LockModes& keep);
  // Gives up idle families (memory pressure); `families` that are busy are skipped. Does not block.
  void release_idle(std::span<const Family> families);
  // Another node asks for this family, or has had it from us twice within a few seconds: who tells
  // the kernel that it may keep something only makes the next hand-over dearer. Once is not enough:
  // where two nodes begin their work, they make their directories in a common one.
  bool contended(Family family) const;
  // Releases everything held, in the background of leave. Blocks.
  void release_all();

  const Counters& counters() const;
  std::size_t held_families() const;

  struct Impl;
  class Reservation {
   public:
    explicit Reservation(Impl& s) : s_(s) {}
    ~Reservation();
    Reservation(const Reservation&) = delete;
    void add(Family family);  // does nothing where nothing is held
    void add_load(Family family);

   private:
    Impl& s_;
    std::vector<Family> families_;
    std::optional<Family> load_;
  };

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::cluster
