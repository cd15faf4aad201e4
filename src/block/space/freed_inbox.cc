#include "block/space/freed_inbox.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

constexpr std::int64_t kLoadPageKeys = 500;
constexpr std::size_t kMaxMergeMutations = 64;
constexpr std::size_t kMutationsPerChunk = meta::kKeysPerMapChunk + 1;  // and the freed/ key
constexpr Nanos kHolderCheckDelay = 2s;

}  // namespace

bool FreedInbox::apply(ArenaNo n, const meta::WatchEvent& event) {
  const auto found = boxes_.find(n);
  if (found == boxes_.end()) return false;
  Box& box = found->second;
  const Revision at = event.kv.mod_revision;
  if (!box.loading && at <= box.loaded_at) return false;
  if (event.type == meta::WatchEvent::Type::kPut) {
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
  for (const auto& [n, box] : boxes_)
    if (allocator_.find(n) && !box.loading && !box.keys.empty()) return true;
  return false;
}

// Reads all of freed/<n>/ at one revision.
Result<meta::RangeReply> FreedInbox::read_keys(ArenaNo n) const {
  meta::RangeReply all;
  meta::PagedRange pages(prefix_range(session_.keys().arena_freed(n), kLoadPageKeys));
  while (!pages.done()) {
    ETCFS_TRY(meta::RangeReply page, session_.read(pages.request(), all.revision));
    if (all.revision == Revision{}) all.revision = page.revision;
    pages.advance(page);
    for (meta::KeyValue& stored : page.kvs) all.kvs.push_back(std::move(stored));
  }
  return all;
}

Result<void> FreedInbox::load(ArenaNo n) {
  Result<meta::RangeReply> all = read_keys(n);
  while (!all && all.error() == Reason::kCompacted) all = read_keys(n);
  if (!all) return all.error();
  Box& box = boxes_[n];
  std::erase_if(box.keys, [&](const auto& item) { return item.second.revision <= all->revision; });
  const Time now = rt::now();
  for (meta::KeyValue& stored : all->kvs)  // later watch events take precedence
    box.keys.try_emplace(stored.key, Key{std::move(stored.value), stored.mod_revision, now});
  std::erase_if(box.keys, [](const auto& item) { return !item.second.value; });
  box.loaded_at = all->revision;
  box.loading = false;
  return {};
}

Result<void> FreedInbox::reload_all() {
  ETCFS_CHECK(session_.stream().sync());  // every key that etcd has after this is unmerged
  for (auto& [n, box] : boxes_) {
    box.loading = true;
    ETCFS_CHECK(load(n));
  }
  return {};
}

void FreedInbox::merge_all() {
  for (const auto& [n, arena] : allocator_.arenas()) {
    while (has_keys(n) && !boxes_[n].loading) {
      if (!session_.stream().wait_room() || !session_.usable()) return;
      if (!merge_one_step(arena, boxes_[n])) break;
    }
  }
}

// Merges as many keys as fit into a step. Returns false if no key could be merged.
bool FreedInbox::merge_one_step(const OwnedArena& arena, Box& box) {
  Merge merge;
  merge.max_mutations = std::min(kMaxMergeMutations, session_.stream().limits().txn_ops - 8);
  for (auto it = box.keys.begin();
       it != box.keys.end() && merge.has_room(kMutationsPerChunk + 1);) {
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
  if (merge.step.mutations.empty()) return false;
  frees_.reclaim_after(merge.step, std::move(merge.unpublished));
  session_.stream().append(std::move(merge.step));
  return true;
}

// Ranges that do not fit are written back to the key, and return through the watch.
void FreedInbox::merge_key(Merge& merge, const OwnedArena& arena, const std::string& name,
                           std::span<const DeviceRange> ranges) {
  std::vector<DeviceRange> rest;
  geometry_.for_each_part(ranges, [&](ArenaNo n, DeviceRange part) {
    if (n != arena.number || part.end() > arena.map.span().end()) {
      ETCFS_LOG_ERROR("a record of freed blocks names blocks outside its arena; run etcfsctl fsck",
                      log::field("key", name), log::field("block", part.block));
      return;
    }
    for (std::uint64_t block = part.block; block < part.end();) {
      const std::uint64_t chunk_end = (block | (meta::kArenaChunkBlocks - 1)) + 1;
      const DeviceRange in_chunk{block, std::min(chunk_end, part.end()) - block};
      if (!merge.has_room(kMutationsPerChunk)) {
        rest.push_back(in_chunk);
      } else if (maps_.unpublish(merge.step, in_chunk)) {
        merge.unpublished.push_back(in_chunk);
      }
      block = in_chunk.end();
    }
  });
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
  for (const auto& [n, box] : boxes_)
    for (const auto& [name, key] : box.keys)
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
