// Releasing locks. Releaser performs a release; Revoker and Evictor decide on one.
#pragma once

#include <deque>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "cluster/locks/mirrors.h"
#include "cluster/locks/record_writer.h"
#include "cluster/sharing/sharing.h"

namespace etcfs::cluster::locks {

class Releaser {
 public:
  struct Deps {
    LockTable& table;
    const LockStore& store;
    RecordWriter& writer;
    meta::CommitStream& stream;
    const RequestMirror& requests;
    const Holders& holders;
    const Lifecycle& lifecycle;
    LockClient& client;
    LockCounters& counters;
  };
  explicit Releaser(const Deps& deps) : d_(deps) {}

  // Has the client write back, and appends a step that reduces the pinned lock to `keep`. To save
  // commits, the step also carries grants for waiting peers and this node's next request. Returns
  // nothing if the node was fenced or the family abandoned meanwhile. It keeps less if the client
  // withholds files. Blocks.
  std::optional<StepNo> release(FamilyLock& lock, const LockModes& keep);
  // The same for a loan, which leaves the record alone. `note` runs just before the client forgets
  // the files. Returns the last step that the next holder depends on, or nothing if the files have
  // stayed. Blocks.
  std::optional<StepNo> lower(FamilyLock& lock, const LockModes& keep,
                              const std::function<void()>& note);
  // Has the client answer a peer's query in place of a release. False if it declines. Blocks until
  // the answer has committed.
  bool answer(FamilyLock& lock, const HolderId& requester, const Request& query);
  // Commits a release without the stream's batching delay, because a peer waits. Blocks.
  void commit_now(StepNo step) { (void)d_.stream.wait_committed(step); }

 private:
  struct Released {
    std::optional<StepNo> step;
    FileModes withheld;
  };
  Released release_once(FamilyLock& lock, const LockModes& wanted, bool may_request);
  meta::Step append_overflow(std::vector<meta::Mutation> mutations, std::size_t own_grants);
  void add_grants(meta::Step& step, FamilyLock& lock, const LockModes& keep);
  std::string annotate(meta::Step& step, Family family, const std::vector<Grant>& grants);
  void add_request(meta::Step& step, FamilyLock& lock, const LockModes& keep);

  const Deps d_;
};

// Releases what peers request, at the end of this node's turn. Runs one fiber per such family.
class Revoker {
 public:
  struct Deps {
    LockTable& table;
    Releaser& releaser;
    Sharing& sharing;
    RequestMirror& requests;
    const Holders& holders;
    Lifecycle& lifecycle;
    LockClient& client;
    const LockOptions& options;
  };
  explicit Revoker(const Deps& deps) : d_(deps) {}

  // Call this after any change of the family's requests or held modes. Does not block.
  void check(Family family);

 private:
  LockModes keepable(const FamilyLock& lock) const;
  bool must_yield(const FamilyLock& lock) const { return keepable(lock) != lock.claimed(); }
  Pace pace_of(const FamilyLock& lock, const Demand& demand) const;
  Demand demand_for(const FamilyLock& lock) const;
  void run(FamilyLock& lock);
  bool answer_query(FamilyLock& lock, Revision& considered);
  // `directory_wanted` is when a peer first requested the directory exclusively.
  void hand_off(FamilyLock& lock, const Demand& demand, Time directory_wanted);

  const Deps d_;
};

// Releases locks that no peer has requested, in a few background fibers.
class Evictor {
 public:
  Evictor(LockTable& table, Releaser& releaser, Lifecycle& lifecycle, std::size_t budget)
      : table_(table), releaser_(releaser), lifecycle_(lifecycle), budget_(budget) {}

  // These two skip families that are in use, and do not block.
  void evict(Family family);
  void enforce_budget();
  // Blocks until the release of every lock has been appended, or the service has ended.
  void evict_all();

 private:
  bool enqueue(FamilyLock& lock);
  void run();
  void process(FamilyLock& lock);

  LockTable& table_;
  Releaser& releaser_;
  Lifecycle& lifecycle_;
  const std::size_t budget_;
  std::deque<FamilyLock*> queue_;  // EvictionState::kQueued keeps these rows alive
  std::size_t workers_ = 0;
  bool evicting_all_ = false;
};

}  // namespace etcfs::cluster::locks
