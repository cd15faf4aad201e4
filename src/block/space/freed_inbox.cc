#include "block/space/freed_inbox.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "rt/pacer.h"

namespace etcfs::block {
namespace {

constexpr std::int64_t kLoadPageKeys = 500;
constexpr std::size_t kMaxMergeMutations = 64;
constexpr std::size_t kMutationsPerChunk = meta::kKeysPerMapChunk + 1;  // and the freed/ key
constexpr std::size_t kMaxMergeRanges = 4096;  // a step takes no further key, and then yields
constexpr std::size_t kUnitsPerMerge = 128;
constexpr Nanos kHolderCheckDelay = 2s;

}  // namespace

bool FreedInbox::apply(ArenaNo n, const meta::WatchEvent& event) {
  const auto found = boxes_.find(n);
  if (found == boxes_.end()) return false;
  Box& box = found->second;
  const Revision at = event.kv.mod_revision;
  if (!box.loading && at <= box.loaded_at) return false;
  if (event.type == meta::WatchEvent::Type::kPut) {
    filled_.insert(n);
    box.keys[event.kv.key] = {event.kv.value, at, rt::now()};
  } else if (box.loading) {
    box.keys[event.kv.key] = {std::nullopt, at, rt::now()};
  } else {
    box.keys.erase(event.kv.key);
  }
  return true;
}

bool FreedInbox::has_keys(ArenaNo n) const {
  const auto found = boxes_.find(n);
  return found != boxes_.end() && !found->second.keys.empty();
}

bool FreedInbox::merges_pending() const {
  return std::ranges::any_of(filled_, [this](ArenaNo n) {
    return allocator_.find(n) && has_keys(n) && !boxes_.at(n).loading;
  });
}

void FreedInbox::load(ArenaNo n, meta::RangeReply keys) {
  Box& box = boxes_[n];
  std::erase_if(box.keys, [&](const auto& item) { return item.second.revision <= keys.revision; });
  for (meta::KeyValue& stored : keys.kvs)  // later watch events take precedence
    box.keys.try_emplace(stored.key, Key{std::move(stored.value), stored.mod_revision, rt::now()});
  std::erase_if(box.keys, [](const auto& item) { return !item.second.value; });
  box.loaded_at = keys.revision;
  box.loading = false;
  if (!box.keys.empty()) filled_.insert(n);
}

Result<void> FreedInbox::reload_all() {
  ETCFS_CHECK(session_.stream().sync());  // every key that etcd has after this is unmerged
  for (auto& [n, box] : boxes_) box.loading = true;
  ETCFS_TRY(auto all,
            session_.read_each({prefix_range(session_.keys().all("freed"), kLoadPageKeys)}));
  std::map<ArenaNo, std::vector<meta::KeyValue>> by_arena;
  for (meta::KeyValue& stored : all[0].kvs)
    if (const auto key = session_.keys().parse_freed(stored.key))
      by_arena[key->arena].push_back(std::move(stored));
  for (const auto& [n, box] : boxes_) {
    meta::RangeReply keys{.revision = all[0].revision};
    if (auto found = by_arena.extract(n)) keys.kvs = std::move(found.mapped());
    load(n, std::move(keys));
  }
  return {};
}

void FreedInbox::merge_all() {
  rt::Pacer pacer;
  for (auto next = filled_.begin(); next != filled_.end();) {
    const ArenaNo n = *next;
    while (allocator_.find(n) && has_keys(n) && !boxes_[n].loading) {
      if (!session_.stream().wait_room() || !session_.usable()) return;
      const auto ranges = merge_one_step(*allocator_.find(n), boxes_[n]);
      if (!ranges) break;
      pacer.step(kUnitsPerMerge + *ranges);
    }
    next = has_keys(n) ? std::next(next) : filled_.erase(next);
  }
}

// Merges as many keys as fit into a step. Returns the number of ranges, or nothing without a key.
std::optional<std::size_t> FreedInbox::merge_one_step(const OwnedArena& arena, Box& box) {
  Merge merge{.step = {.housekeeping = true}};
  merge.max_mutations = std::min(kMaxMergeMutations, session_.stream().limits().txn_ops - 8);
  for (auto it = box.keys.begin(); it != box.keys.end() && merge.has_room(kMutationsPerChunk + 1) &&
                                   merge.unpublished.size() < kMaxMergeRanges;) {
    if (is_held(it->first, it->second)) {
      ++it;
      continue;
    }
    if (const auto ranges = meta::decode_freed(*it->second.value)) {
      merge_key(merge, arena, it->first, *ranges);
    } else {
      ETCFS_LOG_ERROR("a record of freed blocks does not decode; run etcfsctl fsck",
                      log::field("key", it->first));
      with_damaged_key_.insert(arena.number);
    }
    it = box.keys.erase(it);
  }
  if (merge.step.mutations.empty()) return std::nullopt;
  const std::size_t ranges = merge.unpublished.size();
  frees_.reclaim_after(merge.step, std::move(merge.unpublished));
  session_.stream().append(std::move(merge.step));
  return ranges;
}

// Ranges that do not fit are written back to the key, and return through the watch.
void FreedInbox::merge_key(Merge& merge, const OwnedArena& arena, const std::string& name,
                           std::span<const DeviceRange> ranges) {
  std::map<std::uint64_t, std::vector<DeviceRange>> by_chunk;
  geometry_.for_each_part(ranges, [&](ArenaNo n, DeviceRange part) {
    if (n != arena.number || part.end() > arena.map.span().end()) {
      ETCFS_LOG_ERROR("a record of freed blocks names blocks outside its arena; run etcfsctl fsck",
                      log::field("key", name), log::field("block", part.block));
      return;
    }
    for (std::uint64_t block = part.block; block < part.end();) {
      const std::uint64_t chunk_end = (block | (meta::kArenaChunkBlocks - 1)) + 1;
      const DeviceRange in_chunk{block, std::min(chunk_end, part.end()) - block};
      by_chunk[chunk_end].push_back(in_chunk);
      block = in_chunk.end();
    }
  });
  std::vector<DeviceRange> rest;
  for (const auto& [chunk_end, parts] : by_chunk) {
    if (merge.has_room(kMutationsPerChunk))
      std::ranges::copy(maps_.unpublish(merge.step, parts), std::back_inserter(merge.unpublished));
    else
      rest.insert(rest.end(), parts.begin(), parts.end());
  }
  if (rest.empty()) {
    merge.step.erase(name);
  } else {
    merge.step.put(name, meta::encode_freed(rest));
  }
}

// `known` caches the epochs that were read from etcd.
bool FreedInbox::has_ended(const KeyHolder& holder, std::map<NodeName, Epoch>& known) const {
  if (session_.is_self(holder.node, holder.epoch)) return false;
  if (!known.contains(holder.node)) {
    const auto reply =
        session_.kv().range({session_.keys().epoch(holder.node), {}}, {}, SpaceSession::deadline());
    if (!reply || reply->kvs.empty()) return false;
    const auto epoch = meta::decode_epoch(reply->kvs[0].value);
    if (!epoch) return false;
    known[holder.node] = *epoch;
  }
  return known[holder.node] > holder.epoch;
}

// An ended epoch may still have reads in flight, but it no longer returns their data to anyone.
bool FreedInbox::expire_held_keys() {
  std::vector<std::pair<ArenaNo, std::string>> overdue;
  for (const ArenaNo n : filled_)
    for (const auto& [name, key] : boxes_[n].keys)
      if (is_held(name, key) && key.value && key.seen_at + kHolderCheckDelay <= rt::now())
        overdue.emplace_back(n, name);
  bool any = false;
  std::map<NodeName, Epoch> epochs;
  for (const auto& [n, name] : overdue) {
    const auto holder = holder_of(session_.keys(), name);
    if (!holder || !has_ended(*holder, epochs)) continue;
    // The holder may have renamed the key before it ended. A lagging watch would then deliver the
    // same blocks again under the new name.
    const auto stored =
        session_.kv().range({.key = name, .keys_only = true}, {}, SpaceSession::deadline());
    if (!stored || !has_keys(n) || !boxes_[n].keys.contains(name)) continue;
    if (stored->kvs.empty()) {
      boxes_[n].keys.erase(name);
    } else {
      boxes_[n].keys[name].holder_ended = true;
      any = true;
    }
  }
  return any;
}

}  // namespace etcfs::block
