#include "fs/snapshots/pin_store.h"

#include <algorithm>

#include "base/log.h"
#include "meta/schema/features.h"
#include "rt/pacer.h"
#include "volume/bulk_writer.h"
#include "volume/pin_chains.h"
#include "volume/pins.h"

namespace etcfs::fs {
namespace {

// A record has up to 32 KiB.
constexpr std::size_t kPartsPerRead = 64, kPartsPerMerge = 16;
constexpr std::size_t kMaxArenasPerTxn = 64;
constexpr std::size_t kChainOpsPerTxn = 2;
constexpr Nanos kIntentPause = 15ms;

// The value of a pin/ record without the blocks that stay. Empty if all do.
Result<std::string> pins_to_drop(std::string_view value, std::uint64_t first_block,
                                 std::vector<meta::DeviceRange> kept) {
  const auto count = [](const std::vector<meta::DeviceRange>& ranges) {
    std::uint64_t blocks = 0;
    for (const meta::DeviceRange range : ranges) blocks += range.blocks;
    return blocks;
  };
  ETCFS_TRY(const auto pinned, meta::decode_pins(value, 0));
  for (meta::DeviceRange& range : kept) range.block -= first_block;
  const std::vector<meta::DeviceRange> dropped = volume::toggled(pinned, kept);
  if (count(dropped) + count(kept) != count(pinned)) return Reason::kCorrupt;
  return dropped.empty() ? std::string() : meta::encode_pins(dropped);
}

}  // namespace

Result<std::vector<meta::KeyValue>> PinStore::read_each(std::vector<meta::KvOp> ranges) const {
  ETCFS_TRY(auto replies, d_.catalog.read_each(std::move(ranges)));
  std::vector<meta::KeyValue> found;
  for (meta::RangeReply& reply : replies) std::ranges::move(reply.kvs, std::back_inserter(found));
  return found;
}

Result<std::vector<PinStore::Member>> PinStore::read_members(VolumeId chain,
                                                             const std::string& from,
                                                             std::int64_t count,
                                                             Revision at) const {
  ETCFS_TRY(const meta::RangeReply reply,
            d_.catalog.read({from, meta::prefix_end(keys_.chain(chain)), count}, at));
  std::vector<Member> members;
  for (const meta::KeyValue& stored : reply.kvs) {
    const auto key = keys_.parse(stored.key);
    if (!key) return Reason::kCorrupt;
    members.push_back({key->snapshot, stored.key, stored.mod_revision});
  }
  return members;
}

Result<std::vector<meta::PutOp>> PinStore::toggle(SnapshotId member,
                                                  std::span<const meta::PutOp> records) const {
  const std::size_t batch = std::min(kPartsPerRead, d_.stream.limits().txn_ops);
  std::vector<meta::PutOp> changed;
  rt::Pacer pacer;
  while (changed.size() < records.size()) {
    std::size_t at = changed.size();
    std::vector<meta::KvOp> reads;
    for (const meta::PutOp& record : records.subspan(at, std::min(batch, records.size() - at))) {
      const auto key = keys_.parse(record.key);
      if (!key) return Reason::kCorrupt;
      changed.push_back({keys_.pin(key->arena, member, key->number)});
      reads.emplace_back(meta::RangeOp{changed.back().key});
    }
    ETCFS_TRY(const auto found, read_each(std::move(reads)));
    for (auto old = found.begin(); at < changed.size(); ++at) {
      std::string_view before;
      if (old != found.end() && old->key == changed[at].key) before = (old++)->value;
      ETCFS_TRY(changed[at].value, volume::toggled_pins(before, records[at].value));
      pacer.step(before.size() + records[at].value.size());
    }
  }
  return changed;
}

// No pin changes while the intent exists, except through its owner.
Result<std::vector<meta::PutOp>> PinStore::join_chain(SnapshotId id, Revision intent,
                                                      VolumeId lineage,
                                                      std::span<const meta::PutOp> records) const {
  using Records = std::vector<meta::PutOp>;
  if (const Result<void> enabled = d_.limits.require_feature(meta::kFeatureRetention); !enabled)
    return enabled.error() == Reason::kNotSupported ? Result<Records>(Records()) : enabled.error();
  const auto newest = read_members(lineage, keys_.chain(lineage), 1);
  Result<Records> previous = newest ? Result<Records>(Records()) : newest.error();
  if (newest && !newest->empty()) previous = toggle(newest->front().id, records);
  if (!previous && previous.error() == Reason::kCorrupt) {
    ETCFS_LOG_WARN("the pins of an older snapshot are damaged; run etcfsctl check",
                   log::field("volume", lineage.v));
    return Records();
  }
  ETCFS_CHECK(previous);
  meta::Txn txn{.compares = {unchanged(keys_.intent(), intent)},
                .success = {meta::PutOp{keys_.chain_member(lineage, id)}}};
  if (!newest->empty()) txn.success.emplace_back(meta::PutOp{newest->front().key});
  for (bool unknown = true; std::exchange(unknown, false);) {
    ETCFS_TRY(const auto stored, d_.writer.attempt(txn, &unknown));
    if (stored) return previous;
  }
  return Reason::kConflict;
}

Result<std::set<ArenaNo>> PinStore::add(SnapshotId id, Revision intent, VolumeId lineage,
                                        std::uint64_t arena_blocks,
                                        const block::BlockSet& blocks) const {
  std::vector<meta::PutOp> records = volume::pin_records(keys_, arena_blocks, id, blocks);
  ETCFS_TRY(std::vector<meta::PutOp> previous, join_chain(id, intent, lineage, records));
  bool previous_is_known = false;  // to all nodes; an aborted snapshot has no record
  if (const auto key = previous.empty() ? std::nullopt : keys_.parse(previous[0].key)) {
    ETCFS_TRY(const auto record, d_.catalog.get(keys_.snapshot(key->snapshot)));
    previous_is_known = record.has_value();
  }
  std::set<ArenaNo> changed;
  volume::BulkWriter writer(d_.kv, d_.stream.limits().txn_ops,
                            {d_.guard.compare(), unchanged(keys_.intent(), intent)},
                            [this] { return d_.limits.pace(meta::Work::kRewrite); });
  for (std::size_t n = 0; n < records.size(); ++n) {
    const auto key = keys_.parse(records[n].key);
    if (key && !(previous_is_known && previous[n].value.empty())) changed.insert(key->arena);
    std::vector<meta::PutOp> part{std::move(records[n])};
    if (!previous.empty()) part.push_back(std::move(previous[n]));
    ETCFS_CHECK(writer.change_together(std::move(part)));
  }
  ETCFS_CHECK(writer.finish());
  return changed;
}

// A creation changes the version of a member before it changes its pins. The versions therefore
// cover pins that are read later only if there is no intent at their revision.
Result<PinStore::Place> PinStore::find_place(SnapshotId id, std::optional<VolumeId> lineage) const {
  for (bool searched = false;;) {
    ETCFS_TRY(const meta::RangeReply intent, d_.catalog.read({.key = keys_.intent()}));
    std::vector<Member> members;
    if (lineage) {
      ETCFS_TRY(members,
                read_members(*lineage, keys_.chain_member(*lineage, id), 2, intent.revision));
    }
    if (members.empty() || members[0].id != id) {
      // The snapshot was aborted, is older than the feature, or fsck has replaced its record.
      if (std::exchange(searched, true)) return Place{};
      ETCFS_TRY(const auto chains, volume::read_chains(d_.catalog, intent.revision));
      if (!chains.members().contains(id)) return Place{};
      lineage = chains.members().at(id);
    } else if (intent.kvs.empty()) {
      return members.size() == 1 ? Place{members[0]} : Place{members[0], members[1]};
    } else {
      rt::sleep_for(kIntentPause);
    }
  }
}

// The compare of the intent is there because the new snapshot may borrow the blocks.
Result<void> PinStore::commit(const StoredJob& job, Place& place, std::vector<meta::KvOp> changes,
                              bool leave) const {
  ETCFS_CHECK(d_.limits.pace(meta::Work::kDeletion));
  meta::Txn txn{
      .compares = {unchanged(keys_.intent(), {}), unchanged(d_.board.key(job), job.modified)},
      .success = std::move(changes)};
  for (const std::optional<Member>& member : {place.own, place.heir}) {
    if (!member) continue;
    txn.compares.push_back(unchanged(member->key, member->version));
    if (leave && member->id == job.number)
      txn.success.emplace_back(meta::DeleteOp{member->key});
    else
      txn.success.emplace_back(meta::PutOp{member->key});
  }
  for (;;) {
    ETCFS_TRY(const auto stored, d_.writer.attempt(txn));
    if (stored) {
      if (place.own) place.own->version = *stored;
      if (place.heir) place.heir->version = *stored;
      return {};
    }
    for (bool waited = false;; waited = true, rt::sleep_for(kIntentPause)) {
      ETCFS_TRY(const auto intent, d_.catalog.get(keys_.intent()));
      if (intent) continue;
      if (!waited) return Reason::kConflict;
      break;
    }
  }
}

Result<void> PinStore::pass_to_heir(const StoredJob& job, Place& place,
                                    std::vector<meta::KvOp> ranges) const {
  const std::size_t batch =
      std::min(kPartsPerMerge, (d_.stream.limits().txn_ops - kChainOpsPerTxn) / 2);
  ETCFS_TRY(auto found, read_each(std::move(ranges)));
  for (auto next = found.begin(); next != found.end();) {
    std::vector<meta::PutOp> own;
    for (; next != found.end() && own.size() < batch; ++next)
      own.push_back({std::move(next->key), std::move(next->value)});
    ETCFS_TRY(auto inherited, toggle(place.heir->id, own));
    std::vector<meta::KvOp> changes;
    for (const meta::PutOp& record : own) changes.emplace_back(meta::DeleteOp{record.key});
    for (meta::PutOp& record : inherited)
      changes.push_back(volume::put_or_delete(std::move(record)));
    ETCFS_CHECK(commit(job, place, std::move(changes)));
  }
  return {};
}

// The arenas in which the snapshot has records. The keys are ordered by arena, so a stretch with
// few of them is listed, and in any other each arena is probed.
Result<std::set<ArenaNo>> PinStore::find_arenas(SnapshotId id, std::uint32_t arena_count) const {
  constexpr std::uint32_t kStretchArenas = 4096;
  constexpr std::int64_t kListedKeys = 512;
  std::set<ArenaNo> arenas;
  const auto note = [&](const std::vector<meta::KeyValue>& found) {
    for (const meta::KeyValue& stored : found)
      if (const auto key = keys_.parse(stored.key); key && key->snapshot == id)
        arenas.insert(key->arena);
  };
  for (ArenaNo n{0}; n.v < arena_count;) {
    const ArenaNo end{n.v + std::min(kStretchArenas, arena_count - n.v)};
    ETCFS_TRY(const meta::RangeReply listed, d_.catalog.read({.key = keys_.pins(n),
                                                              .end = keys_.pins(end),
                                                              .limit = kListedKeys,
                                                              .keys_only = true}));
    note(listed.kvs);
    if (!listed.more) n = end;
    while (n < end) {
      std::vector<meta::KvOp> probes;
      for (; n < end && probes.size() < d_.stream.limits().txn_ops; ++n.v)
        probes.emplace_back(meta::RangeOp{.key = keys_.pin(n, id, 0),
                                          .end = keys_.pin(n, id, UINT32_MAX),
                                          .limit = 1,
                                          .keys_only = true});
      ETCFS_TRY(const auto found, read_each(std::move(probes)));
      note(found);
    }
  }
  return arenas;
}

Result<std::set<ArenaNo>> PinStore::remove(const StoredJob& job,
                                           std::optional<VolumeId> lineage) const {
  ETCFS_TRY(const auto stored, d_.catalog.get(d_.catalog.tree_keys().super()));
  ETCFS_TRY(const meta::Super super, meta::decode_super(stored ? stored->value : ""));
  ETCFS_TRY(Place place, find_place(job.number, lineage));
  const std::size_t parts = std::max<std::size_t>(super.arena_blocks / meta::kPinPartBlocks, 1);
  const std::size_t batch =
      std::min(place.heir ? std::max<std::size_t>(kPartsPerRead / parts, 1) : kMaxArenasPerTxn,
               d_.stream.limits().txn_ops - kChainOpsPerTxn);
  ETCFS_TRY(std::set<ArenaNo> arenas, find_arenas(job.number, super.arenas()));
  for (auto n = arenas.begin(); n != arenas.end();) {
    std::vector<meta::KvOp> ops;
    for (; n != arenas.end() && ops.size() < batch; ++n) {
      const std::string first = keys_.pin(*n, job.number, 0);
      const std::string end = keys_.pin(*n, job.number, UINT32_MAX);
      ops.push_back(place.heir ? meta::KvOp(meta::RangeOp{first, end})
                               : meta::KvOp(meta::DeleteOp{first, end}));
    }
    ETCFS_CHECK(place.heir ? pass_to_heir(job, place, std::move(ops))
                           : commit(job, place, std::move(ops), n == arenas.end()));
  }
  if (place.heir || arenas.empty()) ETCFS_CHECK(commit(job, place, {}, true));
  return arenas;
}

Result<std::vector<meta::KeyValue>> PinStore::read_whole(SnapshotId id, VolumeId chain,
                                                         ArenaNo first, ArenaNo end) const {
  std::vector<meta::KvOp> probes;
  for (ArenaNo n = first; n < end; ++n.v)
    probes.emplace_back(meta::RangeOp{
        .key = keys_.pins(n), .end = keys_.pin(n, id, UINT32_MAX), .limit = 1, .keys_only = true});
  ETCFS_TRY(const auto found, read_each(std::move(probes)));
  std::set<ArenaNo> arenas;
  for (const meta::KeyValue& stored : found)
    if (const auto key = keys_.parse(stored.key)) arenas.insert(key->arena);
  for (;;) {
    auto records = volume::read_whole_pins(std::bind_front(&volume::Catalog::read, &d_.catalog),
                                           d_.catalog.tree_keys(), chain, id, arenas, {});
    if (records || records.error() != Reason::kCompacted) return records;
  }
}

// Toggling the heir's records too leaves the pins of the older members as they are.
Result<void> PinStore::drop(const StoredJob& job, VolumeId chain,
                            std::span<const meta::PutOp> parts) const {
  const std::size_t batch =
      std::min(kPartsPerMerge / 2, (d_.stream.limits().txn_ops - kChainOpsPerTxn) / 2);
  for (std::size_t at = 0; at < parts.size(); at += batch) {
    ETCFS_CHECK(d_.limits.pace(meta::Work::kDeletion));
    ETCFS_TRY(Place place, find_place(job.number, chain));
    std::vector<SnapshotId> members{job.number};
    if (place.heir) members.push_back(place.heir->id);
    std::vector<meta::KvOp> changes;
    for (const SnapshotId member : members) {
      ETCFS_TRY(auto records,
                toggle(member, parts.subspan(at, std::min(batch, parts.size() - at))));
      for (meta::PutOp& record : records)
        changes.push_back(volume::put_or_delete(std::move(record)));
    }
    ETCFS_CHECK(commit(job, place, std::move(changes)));
  }
  return {};
}

// Other members change the snapshot's records meanwhile, but not the blocks that it pins.
Result<std::set<ArenaNo>> PinStore::keep_only(const StoredJob& job, VolumeId lineage,
                                              const meta::Super& super, const Kept& kept) const {
  ETCFS_TRY(const Place place, find_place(job.number, lineage));
  const VolumeId chain = place.own ? keys_.parse(place.own->key).value().volume : lineage;
  const std::uint64_t part_blocks = std::min(super.arena_blocks, meta::kPinPartBlocks);
  const auto batch =
      static_cast<std::uint32_t>(std::min(kMaxArenasPerTxn, d_.stream.limits().txn_ops));
  std::set<ArenaNo> changed;
  for (ArenaNo n{0}; n.v < super.arenas(); n.v += batch) {
    const ArenaNo end{std::min<std::uint32_t>(n.v + batch, super.arenas())};
    ETCFS_TRY(const auto records, read_whole(job.number, chain, n, end));
    std::vector<meta::PutOp> parts;
    for (const meta::KeyValue& record : records) {
      const meta::VolumeKey key = keys_.parse(record.key).value();
      const std::uint64_t first = key.arena.v * super.arena_blocks + key.number * part_blocks;
      ETCFS_TRY(std::string value, pins_to_drop(record.value, first, kept({first, part_blocks})));
      rt::yield_to_all();
      if (value.empty()) continue;
      parts.push_back({record.key, std::move(value)});
      changed.insert(key.arena);
    }
    ETCFS_CHECK(drop(job, chain, parts));
  }
  return changed;
}

}  // namespace etcfs::fs
