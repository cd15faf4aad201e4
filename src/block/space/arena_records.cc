#include "block/space/arena_records.h"

#include "block/block_set.h"
#include "block/space/snapshot_abort.h"
#include "meta/schema/free_map.h"
#include "rt/pacer.h"

namespace etcfs::block {
namespace {

// Per arena in the first reply. A pin/ record has up to 32 KiB.
constexpr std::int64_t kFirstPins = 32, kFirstKeys = 128;

Result<std::vector<DeviceRange>> union_of_pins(const meta::VolumeKeys& keys, DeviceRange span,
                                               const meta::RangeReply& records) {
  BlockSet blocks;
  rt::Pacer pacer;
  for (const meta::KeyValue& stored : records.kvs) {
    const auto key = keys.parse(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_TRY(const auto part,
              meta::decode_pins(stored.value, span.block + key->number * meta::kPinPartBlocks));
    for (const DeviceRange range : part) {
      blocks.add(range);
      pacer.step();
    }
  }
  return blocks.inside(BlockSet::kAll);
}

Result<ArenaPins::Creation> read_creation(const SpaceSession& session, DeviceRange span, ArenaNo n,
                                          const meta::KeyValue& intent) {
  ETCFS_TRY(const meta::Job job, meta::decode_job(intent.value));
  const VolumeId volume = job.volume.value_or(VolumeId{});
  if (!job.reading) return ArenaPins::Creation{volume};
  const auto chunks = session.read(prefix_range(session.keys().arena_map(n)), intent.mod_revision);
  if (!chunks && chunks.error() == Reason::kCompacted)
    send_abort(session, job, intent.mod_revision, "etcd has compacted its revision");
  ETCFS_CHECK(chunks);
  std::vector<DeviceRange> published;
  for (const meta::KeyValue& stored : chunks->kvs) {
    const auto key = session.keys().parse_amap(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_CHECK(meta::append_mapped(key->chunk, stored.value, span.block, published));
  }
  return ArenaPins::Creation{volume, std::move(published)};
}

Result<ArenaPins> pins_of(const SpaceSession& session, DeviceRange span, ArenaNo n,
                          const meta::RangeReply& records, const meta::KeyValue* intent) {
  ArenaPins pins;
  ETCFS_TRY(pins.ranges, union_of_pins(meta::VolumeKeys(session.keys()), span, records));
  if (intent) {
    ETCFS_TRY(pins.creation, read_creation(session, span, n, *intent));
  }
  const auto outside = [span](DeviceRange range) {
    return range.block < kIdentityBlocks || range.end() > span.end();
  };
  if (std::ranges::any_of(pins.ranges, outside) ||
      (pins.creation && pins.creation->at_r && std::ranges::any_of(*pins.creation->at_r, outside)))
    return Reason::kCorrupt;
  return pins;
}

Result<std::vector<ArenaRecords>> read_once(const SpaceSession& session, const Geometry& geometry,
                                            std::span<const ArenaNo> arenas,
                                            const ArenaQuery& query) {
  const meta::VolumeKeys keys(session.keys());
  std::vector<meta::RangeOp> ops;
  for (const ArenaNo n : arenas) {
    ops.push_back(prefix_range(keys.pins(n), kFirstPins));
    if (query.oldest) ops.back().end = keys.pin(n, *query.oldest, UINT32_MAX);
    if (query.map) ops.push_back(prefix_range(session.keys().arena_map(n), kFirstKeys));
    if (query.freed) ops.push_back(prefix_range(session.keys().arena_freed(n), kFirstKeys));
  }
  if (query.creation) ops.push_back({keys.intent()});
  ETCFS_TRY(auto replies, session.read_each(ops));
  const meta::KeyValue* const intent =
      query.creation && !replies.back().kvs.empty() ? replies.back().kvs.data() : nullptr;
  std::vector<ArenaRecords> all;
  for (auto next = replies.begin(); const ArenaNo n : arenas) {
    if (!all.empty()) rt::yield_to_all();
    Result<ArenaPins> pins = pins_of(session, geometry.visible_span(n), n, *next++, intent);
    if (!pins && pins.error() != Reason::kCorrupt) return pins.error();
    ArenaRecords& records = all.emplace_back();
    records.number = n;
    if (pins) records.pins = std::move(*pins);
    if (query.map) records.map = std::move(*next++);
    if (query.freed) records.freed = std::move(*next++);
  }
  return all;
}

}  // namespace

Result<std::vector<ArenaRecords>> read_arenas(const SpaceSession& session, const Geometry& geometry,
                                              std::span<const ArenaNo> arenas,
                                              const ArenaQuery& query) {
  if (arenas.empty()) return std::vector<ArenaRecords>();
  while (true) {
    auto records = read_once(session, geometry, arenas, query);
    if (records || records.error() != Reason::kCompacted) return records;
  }
}

}  // namespace etcfs::block
