// RequestQueue is the cluster's queue of space requests: give/<node> holds a node's request, and
// gave/<node> its latest reply. All nodes serve the oldest request, and only its sender may claim
// arenas meanwhile.
//
// Both keys go through the commit stream, so a request follows its sender's frees, and a reply
// follows the arenas released for it. Keys of ended epochs are ignored; a crash needs no repair.
#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "block/space/session.h"
#include "meta/schema/records.h"

namespace etcfs::block {

struct SpaceRequest {
  // Special values of `amount` (docs/format/README.md). Any other value is a number of blocks.
  static constexpr std::uint64_t kCommitFrees = 0;
  static constexpr std::uint64_t kArenaFlag = std::uint64_t{1} << 63;  // plus the arena number

  NodeName node;
  Epoch epoch;
  std::uint64_t amount = 0;
  Revision queued_at;  // a node keeps its position when it replaces its request
  Revision revision;

  bool same_as(const SpaceRequest& other) const {
    return node == other.node && revision == other.revision;
  }
};

class RequestQueue {
 public:
  using Replies = std::map<NodeName, meta::SpaceAnswer>;

  RequestQueue(const SpaceSession& session, Wakeup& wakeup) : session_(session), wakeup_(wakeup) {}

  Result<void> load();                        // blocks
  bool apply(const meta::WatchEvent& event);  // returns false if load() has covered the event
  void wait_for_change(Time deadline) { changed_.wait_until(deadline); }

  const SpaceRequest* head() const;  // valid until the caller blocks
  bool contains(const SpaceRequest& request) const;
  bool may_claim() const;  // the queue is empty, or this node is at its head
  const Replies& replies() const { return replies_; }
  // Whether that epoch has yet to reply to this node's request. False if it has ended.
  bool reply_due(const NodeName& node, Epoch epoch, Revision request, const Replies& replies) const;

  // Blocks until the watch has delivered the request, and with it all earlier changes.
  Result<Revision> submit(std::uint64_t amount);
  void withdraw();
  void commit_withdrawal();                 // blocks; the next node in the queue is waiting for it
  void reply(const SpaceRequest& request);  // blocks
  void erase_own_keys();

 private:
  void record(const meta::KeyValue& stored, bool deleted);
  Revision own_revision() const;

  const SpaceSession& session_;
  Wakeup& wakeup_;
  std::map<NodeName, SpaceRequest> requests_;
  Replies replies_;
  Revision loaded_at_, last_event_at_;
  rt::Condition changed_;
  StepNo withdrawal_;
};

}  // namespace etcfs::block
