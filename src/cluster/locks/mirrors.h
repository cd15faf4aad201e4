// In-memory copies of the lock keys that watches keep current. They may lag behind etcd, so every
// write that relies on one carries a compare.
#pragma once

#include <functional>
#include <map>
#include <vector>

#include "cluster/locks/lifecycle.h"
#include "cluster/locks/lock_store.h"

namespace etcfs::cluster::locks {

// The requests of all nodes for all families. There are few at any time.
class RequestMirror {
 public:
  // The callbacks run after the mirror has changed and must not block.
  struct Listener {
    std::function<void(Family, Revision)> own_request_deleted;  // precedes `changed`
    std::function<void(const RequestChange&)> changed;
    std::function<void(Revision)> reloaded;  // any request may have changed without an event
    std::function<void()> watch_restored;
  };

  RequestMirror(LockStore& store, Lifecycle& lifecycle, const Holders& holders, Listener listener);

  // Reads the requests and starts the watch. Blocks.
  Result<void> load();
  // The body of a fiber that loads again whenever the watch is lost.
  void run();
  void close() { watch_.stop(); }

  const std::map<Family, Requests>& all() const { return families_; }
  const Requests& of(Family family) const;
  const Request* own(Family family) const;
  bool requested_by_peer(Family family) const;
  // This node's answer to that version of the query has committed. The watch reports it later.
  void note_answered(Family family, const HolderId& requester, Revision modified);

 private:
  void apply(const RequestChange& change);

  LockStore& store_;
  Lifecycle& lifecycle_;
  const Holders& holders_;
  const Listener listener_;
  std::map<Family, Requests> families_;
  LockStore::Watch watch_;
};

// The view of one family, merged from reads and watch events that arrive in any order.
class FamilyMirror {
 public:
  const FamilyView& view() const { return view_; }
  // The revision for a claim's compare. Events do not advance it, so a lost event can delay this
  // node but cannot create two holders.
  Revision read_at() const { return read_at_; }

  void update(FamilyView read, Revision at);
  void apply(const RequestChange& change);

  // Watches the records from now on, and notifies `changed` of each change and of the watch's loss.
  // etcd serves a watch that starts in the past only every 100 ms, so the caller closes the gap
  // with another read instead. Events take effect after that update(). Blocks.
  Result<void> watch(LockStore& store, Family family, rt::Condition& changed);
  void close_watch();
  bool watching() const { return state_ != WatchState::kClosed; }
  bool watch_lost() const { return watch_ && watch_->stale(); }  // its events remain valid

 private:
  enum class WatchState { kClosed, kBuffering, kFollowing };
  struct Batch {
    std::vector<RecordChange> changes;
    Revision complete_to;
  };
  void follow(const Batch& batch);

  FamilyView view_;
  Revision read_at_, records_at_, requests_at_;
  WatchState state_ = WatchState::kClosed;
  std::vector<Batch> buffered_;
  std::unique_ptr<LockStore::Watch> watch_;
};

}  // namespace etcfs::cluster::locks
