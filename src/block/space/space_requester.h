// SpaceRequester obtains blocks that the allocator lacks: first from unowned arenas, then from the
// other nodes. ArenaReleaser is its counterpart on those nodes.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <span>
#include <utility>

#include "block/space/arena_ownership.h"
#include "block/space/local_writer.h"

namespace etcfs::block {

class SpaceRequester {
 public:
  using Members = std::map<NodeName, Epoch>;

  SpaceRequester(const SpaceSession& session, Wakeup& wakeup, const Geometry& geometry,
                 BlockAllocator& allocator, const ArenaDirectory& directory,
                 const FreedInbox& inbox, RequestQueue& queue, ArenaOwnership& ownership,
                 const LocalWriter& writer)
      : session_(session),
        wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        inbox_(inbox),
        queue_(queue),
        ownership_(ownership),
        writer_(writer) {}

  void set_members(std::function<Members()> members) { members_ = std::move(members); }
  std::uint64_t awaited_blocks() const { return awaited_; }  // by calls of reserve() in progress

  // These functions block. See Space for the last two.
  enum class From { kUnownedArenas, kAnyNode };
  Result<void> reserve(std::uint64_t blocks, From from);
  Result<void> commit_pending_frees();
  // A request delays every later one, so one that nobody waits for gives up on its owner sooner.
  enum class Urgency { kAwaited, kBackground };
  Result<void> request_arenas(std::span<const DeviceRange> ranges,
                              Urgency urgency = Urgency::kAwaited);

 private:
  enum class Progress { kEnough, kClaimedSome, kExhausted, kMustRequest };

  Result<void> try_reserve(std::uint64_t blocks);
  Result<bool> collect(std::uint64_t blocks, bool& submitted);
  Result<Progress> await_progress(std::uint64_t blocks, Revision request, Time deadline);
  bool owners_replied(Revision request, const RequestQueue::Replies& replies) const;
  Result<void> submit_and_wait(std::uint64_t amount, const Members& nodes, Nanos timeout);
  Result<void> await_frees(const Members& others);

  const SpaceSession& session_;
  Wakeup& wakeup_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  const ArenaDirectory& directory_;
  const FreedInbox& inbox_;
  RequestQueue& queue_;
  ArenaOwnership& ownership_;
  const LocalWriter& writer_;
  std::function<Members()> members_;
  rt::Mutex request_mutex_;  // a node has one request at a time; taken before the ownership lock
  std::uint64_t awaited_ = 0;
  // Calls are numbered. A call shares the result of any attempt that began after it, so that many
  // writers on a full device cause one search.
  std::uint64_t calls_ = 0;
  std::uint64_t search_failed_through_ = 0, request_failed_through_ = 0,
                frees_committed_through_ = 0;
};

}  // namespace etcfs::block
