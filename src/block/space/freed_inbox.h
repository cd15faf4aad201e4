// FreedInbox collects the freed/ keys that other nodes write for this node's arenas, and merges
// them into the free maps.
//
// Each key must be merged exactly once. A load replaces what the watch has delivered up to its
// revision, and a reload first waits for all merges to commit. The caller serializes load(),
// reload_all(), merge_all() and close().
#pragma once

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "block/space/block_allocator.h"
#include "block/space/deferred_free.h"
#include "block/space/free_map_store.h"
#include "block/space/session.h"

namespace etcfs::block {

class FreedInbox {
 public:
  FreedInbox(const SpaceSession& session, const Geometry& geometry, const BlockAllocator& allocator,
             FreeMapStore& maps, DeferredFree& frees)
      : session_(session), geometry_(geometry), allocator_(allocator), maps_(maps), frees_(frees) {}

  void open(ArenaNo n) { boxes_[n] = {}; }  // starts to collect watch events
  void close(ArenaNo n) {
    boxes_.erase(n);
    filled_.erase(n);
  }
  void load(ArenaNo n, meta::RangeReply keys);           // all of freed/<n>/, read after open()
  bool apply(ArenaNo n, const meta::WatchEvent& event);  // returns whether the event is relevant
  bool has_keys(ArenaNo n) const;
  bool merges_pending() const;
  bool had_damaged_key(ArenaNo n) const { return with_damaged_key_.contains(n); }

  // These functions block.
  Result<void> reload_all();  // after the watch has lost events
  void merge_all();
  // Makes held keys mergeable if their holder's epoch has ended. Returns whether there were any.
  bool expire_held_keys();

 private:
  struct Key {
    std::optional<std::string> value;  // absent: deleted while the box was loading
    Revision revision;
    Time seen_at{};
    bool holder_ended = false;
  };
  struct Box {
    bool loading = true;
    Revision loaded_at;
    std::map<std::string, Key> keys;
  };
  struct Merge {
    meta::Step step;
    std::size_t max_mutations = 0;
    std::vector<DeviceRange> unpublished;
    bool has_room(std::size_t mutations) const {
      return step.mutations.size() + mutations <= max_mutations;
    }
  };

  static bool is_held(const std::string& name, const Key& key) {
    return name.ends_with(kHeldKeySuffix) && !key.holder_ended;
  }
  std::optional<std::size_t> merge_one_step(const OwnedArena& arena, Box& box);
  void merge_key(Merge& merge, const OwnedArena& arena, const std::string& name,
                 std::span<const DeviceRange> ranges);
  bool has_ended(const KeyHolder& holder, std::map<NodeName, Epoch>& known) const;

  const SpaceSession& session_;
  const Geometry& geometry_;
  const BlockAllocator& allocator_;
  FreeMapStore& maps_;
  DeferredFree& frees_;
  std::map<ArenaNo, Box> boxes_;
  std::set<ArenaNo> filled_;            // includes each box that has keys
  std::set<ArenaNo> with_damaged_key_;  // such a key stays in etcd
};

}  // namespace etcfs::block
