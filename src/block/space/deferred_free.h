// DeferredFree delays the reuse of a freed block until the free has committed and every device
// request that began before has ended (I8).
//
// A block in another node's arena goes into a key freed/<arena>/<node>.<epoch>.<number>, which the
// owner merges (see FreedInbox). While local reads may still use the block, the key is *held*: it
// has the suffix ".r", and this class renames it when those reads have ended.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "block/space/block_allocator.h"
#include "block/space/free_map_store.h"
#include "block/space/session.h"

namespace etcfs::block {

inline constexpr std::string_view kHeldKeySuffix = ".r";

struct KeyHolder {
  NodeName node;
  Epoch epoch;
};
// Returns the writer of a held freed/ key, or nothing for any other key.
std::optional<KeyHolder> holder_of(const meta::Keys& keys, std::string_view key);

class DeferredFree {
 public:
  DeferredFree(const SpaceSession& session, Wakeup& wakeup, const Geometry& geometry,
               BlockAllocator& allocator, FreeMapStore& maps)
      : session_(session),
        wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        maps_(maps) {}

  // Each device request on published blocks holds a ticket. Tickets ascend, and end in any order.
  std::uint64_t begin_io() {
    ended_.push_back(false);
    return next_ticket_++;
  }
  void end_io(std::uint64_t ticket);
  std::uint64_t next_ticket() const { return next_ticket_; }
  bool io_ended_before(std::uint64_t ticket) const { return ticket <= oldest_ticket_; }

  // Frees published blocks with `step`. Returns the arenas that got a freed/ key.
  std::vector<ArenaNo> free(meta::Step& step, std::span<const DeviceRange> ranges);
  // Completes the free of parts that `step` has unpublished.
  void reclaim_after(meta::Step& step, std::vector<DeviceRange> parts);
  void abandon(std::span<const DeviceRange> ranges);  // frees unpublished blocks

  void rename_held_keys();  // those whose reads have ended
  // Keeps key numbers unique when a restarted process continues an epoch.
  void set_generation(std::uint64_t generation) { key_number_ = generation << 32; }
  // Takes over the held keys of the previous process, whose reads ended with it. Blocks.
  Result<void> adopt_held_keys();

 private:
  struct Waiting {
    std::vector<DeviceRange> parts;
    std::optional<meta::Mutation> held_key;  // without the suffix
    std::uint64_t ticket = 0;                // waits for all lower ones
  };

  void put_freed_key(meta::Step& step, ArenaNo n, const std::vector<DeviceRange>& ranges);
  void wait_for_io(Waiting waiting);
  void complete_ready();

  const SpaceSession& session_;
  Wakeup& wakeup_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  FreeMapStore& maps_;
  std::uint64_t oldest_ticket_ = 1, next_ticket_ = 1;
  std::deque<bool> ended_;       // for [oldest_ticket_, next_ticket_)
  std::deque<Waiting> waiting_;  // by ticket
  std::vector<meta::Mutation> renames_;
  std::uint64_t key_number_ = 0;
};

}  // namespace etcfs::block
