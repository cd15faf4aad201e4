#include "block/space/pin_keeper.h"

#include <algorithm>
#include <mutex>

namespace etcfs::block {
namespace {

// Beyond this, reading the records again costs little for the memory that it saves.
constexpr std::uint64_t kKnownRunsPerRecord = 16;

}  // namespace

// The lock waits for a claim that read its pins before the intent existed.
void PinKeeper::withhold_frees() {
  const auto locked = ownership_.lock();
  for (const auto& [n, arena] : allocator_.arenas())
    maps_.set_pins(n, {.partial = true}, arena.map.retained_blocks());
}

// An arena that is claimed meanwhile reads its own pins.
Result<void> PinKeeper::reload(bool only_added) {
  auto before = std::exchange(known_, {});
  if (!only_added) before.clear();
  ++reloads_;
  pins_exist_.reset();
  for (ArenaNo n{0};; ++n.v) {
    const auto locked = ownership_.lock();
    const auto next = allocator_.arenas().lower_bound(n);
    if (next == allocator_.arenas().end()) return {};
    n = next->first;
    const std::pair claim(n, next->second.claimed_at);
    KnownPins known = std::move(before[claim]);
    const Result<ArenaPins> pins = maps_.load_pins(n, &known);
    ETCFS_CHECK(session_.usable());
    if (pins) {
      if (known.blocks.runs() <= kKnownRunsPerRecord * known.records)
        known_[claim] = std::move(known);
      maps_.set_pins(n, *pins, next->second.map.retained_blocks());
      continue;
    }
    directory_.report_damage(n, "the pins do not decode");
    meta::Step step;
    maps_.quarantine(step, n);
    session_.stream().append(std::move(step));
  }
}

// A recount of all arenas also serves those that were waiting when it began.
Result<void> PinKeeper::recount_unowned(Revision since) {
  const std::uint64_t earlier = recounts_begun_;
  const std::lock_guard one_at_a_time(recounting_);
  if (last_full_recount_ > earlier) return {};
  const std::uint64_t number = ++recounts_begun_;
  ETCFS_CHECK(recount_changed(since));
  if (since == Revision{}) last_full_recount_ = number;
  return {};
}

Result<void> PinKeeper::recount_changed(Revision since) {
  ETCFS_TRY(const auto epochs, read_epochs());
  ETCFS_CHECK(directory_.refresh());
  for (ArenaNo n{0}; geometry_.exists(n); ++n.v) {
    for (EtcdBackoff backoff;; backoff.wait()) {
      const ArenaDirectory::Record record = directory_.record(n);
      const auto owner = epochs.find(record.summary.owner);
      const bool ended = owner != epochs.end() && record.summary.owner_epoch < owner->second;
      if (!record.summary.owner.empty() && !ended) break;
      if (record.summary.retained_blocks == 0 || record.modified <= since) break;
      if (!geometry_.fully_visible(n) || directory_.damaged().contains(n)) break;
      ETCFS_TRY(const bool done, recount(n, record));
      if (done) break;
      ETCFS_CHECK(directory_.refresh());
    }
  }
  return directory_.refresh();
}

Result<std::map<NodeName, Epoch>> PinKeeper::read_epochs() const {
  ETCFS_TRY(const auto stored, session_.read(prefix_range(session_.keys().all("epoch"))));
  std::map<NodeName, Epoch> epochs;
  for (const meta::KeyValue& item : stored.kvs)
    if (const auto node = session_.keys().parse_node("epoch", item.key))
      epochs[*node] = meta::decode_epoch(item.value).value_or({});
  return epochs;
}

// Returns false if the summary may have changed meanwhile.
Result<bool> PinKeeper::recount(ArenaNo n, ArenaDirectory::Record record) const {
  Result<ArenaMap> map = maps_.load(n);
  const Result<ArenaPins> pins = maps_.load_pins(n);
  ETCFS_CHECK(session_.usable());
  if (!map || !pins) return true;  // the next claim quarantines the arena
  map->set_pins(pins->ranges);
  if (std::exchange(record.summary.retained_blocks, map->retained_blocks()) ==
      map->retained_blocks())
    return true;
  const std::string key = session_.keys().arena(n);
  const meta::TxnOutcome outcome = session_.kv().txn(
      {.compares = {session_.guard().compare(), {.key = key, .number = record.modified.v}},
       .success = {meta::PutOp{key, meta::encode(record.summary)}}},
      SpaceSession::deadline());
  return outcome.done() && outcome.reply.succeeded;
}

Result<bool> PinKeeper::pins_exist() {
  while (!pins_exist_) {
    const std::uint64_t reloads = reloads_;
    ETCFS_TRY(const auto first, session_.read(prefix_range(session_.keys().all("pin"), 1)));
    if (reloads == reloads_) pins_exist_ = !first.kvs.empty();
  }
  return *pins_exist_;
}

Result<bool> PinKeeper::any_pinned(std::span<const DeviceRange> ranges) {
  ETCFS_TRY(const bool possible, pins_exist());
  if (!possible) return false;
  for (const ArenaNo n : geometry_.arenas_of(ranges)) {
    if (!geometry_.exists(n) || !geometry_.fully_visible(n)) continue;
    std::optional<ArenaMap> foreign;
    if (!allocator_.find(n)) {
      ETCFS_TRY(const ArenaPins pins, maps_.load_pins(n));
      foreign.emplace(geometry_.span(n)).set_pins(pins.ranges);
    }
    const ArenaMap& map = foreign ? *foreign : allocator_.find(n)->map;
    bool any = false;
    geometry_.for_each_part(ranges, [&](ArenaNo of, DeviceRange part) {
      if (of != n || part.end() > map.span().end()) return;
      any = any || map.is_pinned(part.block) || map.uniformly_pinned(part) < part.blocks;
    });
    if (any) return true;
  }
  return false;
}

}  // namespace etcfs::block
