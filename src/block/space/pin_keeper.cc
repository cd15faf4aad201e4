#include "block/space/pin_keeper.h"

#include <algorithm>
#include <mutex>

namespace etcfs::block {

// The lock waits for a claim that has read an earlier intent.
void PinKeeper::withhold_frees(bool revision_known) {
  const auto locked = ownership_.lock();
  allocator_.set_hold(revision_known ? Hold::kPublished : Hold::kFreed);
}

// An arena that lacks pins belongs to a later creation, because reload() has read it again.
Result<void> PinKeeper::stop_withholding() {
  allocator_.set_hold(Hold::kNothing);
  for (const ArenaNo n : std::set(allocator_.holding())) {
    rt::yield_to_all();
    ETCFS_CHECK(session_.usable());
    const OwnedArena* arena = allocator_.find(n);
    if (!arena || arena->lacks_pins_of) continue;
    const std::uint64_t retained = arena->map.retained_blocks();
    allocator_.drop_holds(n);
    maps_.store_retained(n, retained);
  }
  return {};
}

// An arena that is claimed meanwhile reads its own pins.
Result<void> PinKeeper::reload(const PinChange& change) {
  ++reloads_;
  pins_exist_.reset();
  ETCFS_CHECK(load_inherited());
  std::set<ArenaNo> changed, incomplete;
  {
    const auto locked = ownership_.lock();  // waits for a claim that has read older pins
    if (change.arenas) {
      for (const ArenaNo n : *change.arenas)
        if (allocator_.find(n)) changed.insert(changed.end(), n);
    } else {
      for (const auto& [n, arena] : allocator_.arenas()) changed.insert(changed.end(), n);
    }
    for (const ArenaNo n : allocator_.holding()) {
      if (!allocator_.find(n)->lacks_pins_of) continue;
      incomplete.insert(n);
      changed.erase(n);
    }
  }
  ETCFS_CHECK(read_again(std::move(incomplete), {.creation = true}));
  return read_again(std::move(changed), {.oldest = change.created});
}

// No other node recounts the arenas of a live epoch.
Result<void> PinKeeper::load_inherited() {
  std::set<ArenaNo> retaining;
  for (const ArenaNo n : ownership_.inherited())
    if (directory_.record(n).summary.retained_blocks > 0) retaining.insert(retaining.end(), n);
  while (!retaining.empty()) {
    const auto locked = ownership_.lock();
    std::set<ArenaNo> batch;
    for (const ArenaNo n : take_batch(retaining, session_.batch_size(kRangesPerArena)))
      if (ownership_.inherited().contains(n)) batch.insert(n);
    for (EtcdBackoff backoff; !ownership_.claim_each(batch); backoff.wait())
      ETCFS_CHECK(session_.usable());  // the caller follows no more jobs after an error
  }
  return {};
}

Result<void> PinKeeper::read_again(std::set<ArenaNo> arenas, const ArenaQuery& query) {
  using enum BlockAllocator::PinUpdate;
  auto update = query.oldest ? kAdd : kReplace;
  if (query.creation) update = kReplaceWithHolds;
  while (!arenas.empty()) {
    const auto locked = ownership_.lock();
    std::vector<ArenaNo> batch = take_batch(arenas, session_.batch_size(kRangesPerArena));
    std::erase_if(batch, [this](ArenaNo n) { return !allocator_.find(n); });
    ETCFS_TRY(const auto all, read_arenas(session_, geometry_, batch, query));
    for (const ArenaRecords& records : all) {
      rt::yield_to_all();
      ETCFS_CHECK(session_.usable());
      const ArenaNo n = records.number;
      if (records.pins) {
        const std::uint64_t retained = allocator_.find(n)->map.retained_blocks();
        allocator_.set_pins(n, *records.pins, update);
        maps_.store_retained(n, retained);
        continue;
      }
      directory_.report_damage(n, "the pins do not decode");
      meta::Step step;
      maps_.quarantine(step, n);
      session_.stream().append(std::move(step));
    }
  }
  return {};
}

// A recount of all arenas also serves those that were waiting when it began.
Result<void> PinKeeper::recount_unowned(Revision since,
                                        const std::optional<std::set<ArenaNo>>& arenas) {
  const std::uint64_t earlier = recounts_begun_;
  const std::lock_guard one_at_a_time(recounting_);
  if (last_full_recount_ > earlier) return {};
  const std::uint64_t number = ++recounts_begun_;
  ETCFS_CHECK(recount_changed(since, arenas));
  if (since == Revision{} && !arenas) last_full_recount_ = number;
  return {};
}

Result<void> PinKeeper::recount_changed(Revision since,
                                        const std::optional<std::set<ArenaNo>>& arenas) {
  ETCFS_TRY(const auto epochs, read_epochs());
  ETCFS_CHECK(directory_.refresh());
  const auto exempt = [&](ArenaNo n) {
    const ArenaDirectory::Record& record = directory_.record(n);
    if (record.summary.retained_blocks == 0 || record.modified <= since) return true;
    if (arenas && !arenas->contains(n)) return true;
    if (!geometry_.fully_visible(n) || directory_.damaged().contains(n)) return true;
    if (ownership_.is_releasing(n)) return true;  // after this node's own recount
    const auto owner = epochs.find(record.summary.owner);
    const bool ended = owner != epochs.end() && record.summary.owner_epoch < owner->second;
    return !record.summary.owner.empty() && !ended;
  };
  for (ArenaNo n{0}; geometry_.exists(n);) {
    std::vector<ArenaNo> batch;
    for (; geometry_.exists(n) && batch.size() < session_.batch_size(kRangesPerArena); ++n.v)
      if (!exempt(n)) batch.push_back(n);
    for (EtcdBackoff backoff; !batch.empty(); std::erase_if(batch, exempt)) {
      ETCFS_TRY(const bool done, recount(batch));
      ETCFS_CHECK(directory_.refresh({batch.begin(), batch.end()}));
      if (done) break;
      backoff.wait();
    }
  }
  return {};
}

Result<std::map<NodeName, Epoch>> PinKeeper::read_epochs() const {
  ETCFS_TRY(const auto stored, session_.read(prefix_range(session_.keys().all("epoch"))));
  std::map<NodeName, Epoch> epochs;
  for (const meta::KeyValue& item : stored.kvs)
    if (const auto node = session_.keys().parse_node("epoch", item.key))
      epochs[*node] = meta::decode_epoch(item.value).value_or({});
  return epochs;
}

// Returns false if a summary may have changed meanwhile.
Result<bool> PinKeeper::recount(std::span<const ArenaNo> arenas) const {
  std::map<ArenaNo, ArenaDirectory::Record> expected;
  for (const ArenaNo n : arenas) expected[n] = directory_.record(n);
  ETCFS_TRY(const auto all,
            read_arenas(session_, geometry_, arenas, {.map = true, .creation = true}));
  meta::Txn txn{.compares = {session_.guard().compare()}};
  for (const ArenaRecords& records : all) {
    rt::yield_to_all();
    Result<ArenaMap> map = maps_.decode(records.number, records.map.kvs);
    if (!map || !records.pins) continue;  // the next claim quarantines the arena
    map->set_pins(records.pins->ranges);
    if (const auto& creation = records.pins->creation; creation && creation->at_r)
      for (const DeviceRange range : *creation->at_r) map->hold(range);
    ArenaDirectory::Record& record = expected[records.number];
    if (record.summary.retained_blocks == map->retained_blocks()) continue;
    record.summary.retained_blocks = map->retained_blocks();
    const std::string key = session_.keys().arena(records.number);
    txn.compares.push_back({.key = key, .number = record.modified.v});
    txn.success.emplace_back(meta::PutOp{key, meta::encode(record.summary)});
  }
  if (txn.success.empty()) return true;
  const meta::TxnOutcome outcome = session_.kv().txn(txn, SpaceSession::deadline());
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
      ETCFS_TRY(const auto records, read_arenas(session_, geometry_, {&n, 1}, {}));
      const std::optional<ArenaPins>& pins = records[0].pins;
      if (!pins) return Reason::kCorrupt;
      foreign.emplace(geometry_.span(n)).set_pins(pins->ranges);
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
