#include "sim/volumes/monitor.h"

#include <algorithm>

#include "base/log.h"
#include "block/identity.h"
#include "cluster/scrub/blocks.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"
#include "volume/pins.h"

namespace etcfs::sim {
namespace {

using KeyKind = meta::VolumeKey::Kind;

}  // namespace

Monitor::Monitor(Cluster& cluster, unsigned sample)
    : cluster_(cluster), keys_(cluster.keys()), sample_(sample) {
  cluster_.etcd().set_observer([this](const meta::WatchEvent& event) { observe(event); });
  cluster_.disk().on_write([this](const std::string& node, std::uint64_t block,
                                  std::uint64_t blocks) { check_write(node, block, blocks); });
}

Monitor::~Monitor() {
  cluster_.etcd().set_observer({});
  cluster_.disk().on_write({});
}

void Monitor::fail(const std::string& text) {
  cluster_.fail(fmt::format("at revision {}: {}", cluster_.etcd().revision().v, text));
}

std::vector<meta::KeyValue> Monitor::list(const std::string& prefix) const {
  return cluster_.etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs;
}

std::string Monitor::leftover_key() const {
  for (const char* kind :
       {"job", "snapshot", "snapname", "snapmap", "pin", "chain", "clone", "volume", "vfam",
        "quota", "ownmark", "ownlimit", "ownquota", "recall", "lineage", "orphan"})
    if (const auto keys = list(cluster_.keys().all(kind)); !keys.empty()) return keys[0].key;
  return "";
}

std::uint64_t Monitor::unavailable_blocks() const {
  std::uint64_t blocks = 0;
  for (const meta::KeyValue& arena : list(cluster_.keys().all("arena")))
    blocks += meta::decode_arena(arena.value)->unavailable_blocks();
  return blocks;
}

std::uint64_t Monitor::unmerged_blocks() const {
  std::uint64_t blocks = 0;
  for (const meta::KeyValue& freed : list(cluster_.keys().all("freed"))) {
    const std::vector<meta::DeviceRange> ranges = *meta::decode_freed(freed.value);
    for (const meta::DeviceRange range : ranges) blocks += range.blocks;
  }
  return blocks;
}

block::BlockSet Monitor::borrowed_blocks() const {
  block::BlockSet blocks;
  for (const char* kind : {"i", "x"})
    for (const meta::KeyValue& record : list(cluster_.keys().all(kind)))
      for (const meta::Extent& extent : cluster::scrub::extents_in(cluster_.keys(), record))
        for (const auto range : {{extent.device_block, extent.blocks}, extent.sum_range()})
          if (extent.borrowed()) blocks.add(range);
  return blocks;
}

block::BlockSet Monitor::pinned_blocks() const {
  const check::VolumeRecords records = stored_pins();
  block::BlockSet blocks;
  for (const auto& [id, pins] : records.pins)
    for (const meta::DeviceRange run : pins_of(id, records).inside(block::BlockSet::kAll))
      blocks.add(run);
  return blocks;
}

meta::Amount Monitor::usage(VolumeId volume) const {
  meta::Amount sum;
  for (const meta::KeyValue& stored : list(keys_.quota_records(volume)))
    if (keys_.parse(stored.key)->kind != KeyKind::kAllowance)
      sum = sum + *meta::decode_amount(stored.value);
  return sum;
}

// The whole transaction has been applied when its first event arrives.
void Monitor::observe(const meta::WatchEvent& event) {
  const bool put = event.type == meta::WatchEvent::Type::kPut;
  const auto key = keys_.parse(event.kv.key);
  const auto node = cluster_.keys().parse_node("epoch", event.kv.key);
  if (key || node || cluster_.keys().parse_freed(event.kv.key))
    ETCFS_LOG_INFO(put ? "etcd: put" : "etcd: delete", log::field("key", event.kv.key),
                   log::field("revision", event.kv.mod_revision.v));
  if (put && cluster_.keys().parse_arena(event.kv.key)) {
    const meta::Arena arena = *meta::decode_arena(event.kv.value);
    ETCFS_LOG_INFO("etcd: arena", log::field("key", event.kv.key), log::field("owner", arena.owner),
                   log::field("used", arena.used_blocks),
                   log::field("retained", arena.retained_blocks));
  }
  if (node && on_epoch) on_epoch(*node);
  if (event.kv.key.starts_with(cluster_.keys().all("beat"))) return;
  if (std::exchange(checked_, event.kv.mod_revision) != event.kv.mod_revision &&
      checked_.v % sample_ == 0)
    cluster_.check_image();
  if (!key) return;
  if (event.kv.key == keys_.intent()) intent_changed(event);
  if (event.kv.key.starts_with(keys_.jobs(meta::JobKind::kChange)))
    lock_changed(VolumeId{key->number}, event);
  if (key->kind == KeyKind::kSnapshot && put && event.kv.version == 1)
    snapshot_stored(key->snapshot, *meta::decode_snapshot(event.kv.value));
  if ((key->kind == KeyKind::kPins || key->kind == KeyKind::kChainMember) &&
      std::exchange(pins_checked_, event.kv.mod_revision) != event.kv.mod_revision)
    check_pins();
  if (put) check_holds(*key, event.kv);
  if (put && (key->kind == KeyKind::kVolume || key->kind == KeyKind::kUsage ||
              key->kind == KeyKind::kAllowance))
    check_quota(key->volume);
}

void Monitor::lock_changed(VolumeId volume, const meta::WatchEvent& event) {
  if (event.type != meta::WatchEvent::Type::kPut) {
    if (closed_since(volume, Time::max())) closed_until_[volume] = rt::now();
  } else if (meta::decode_job(event.kv.value)->read_only) {
    closed_until_[volume] = Time::max();
  }
}

bool Monitor::closed_since(VolumeId volume, Time time) const {
  const auto until = closed_until_.find(volume);
  return until != closed_until_.end() && until->second >= time;
}

void Monitor::intent_changed(const meta::WatchEvent& event) {
  written_at_r_ = {};
  if (event.type != meta::WatchEvent::Type::kPut || !meta::decode_job(event.kv.value)->reading)
    return;
  const auto add = [this](const std::vector<meta::Extent>& extents) {
    for (const meta::Extent& extent : extents)
      if (!extent.unwritten() && !extent.borrowed())
        for (const auto range : {{extent.device_block, extent.blocks}, extent.sum_range()})
          written_at_r_.add(range);
  };
  // The extents of a volume that is being restored are also those of its data file.
  if (!list(keys_.jobs(meta::JobKind::kLoad)).empty()) return;
  const std::vector<VolumeId> volumes = meta::decode_job(event.kv.value)->volumes();
  std::set<Ino> files;
  for (const meta::KeyValue& stored : list(cluster_.keys().all("i"))) {
    const meta::Inode inode = *meta::decode_inode(stored.value);
    if (volumes[0] != VolumeId{} && std::ranges::count(volumes, inode.volume) == 0) continue;
    files.insert(*cluster_.keys().parse_inode(stored.key));
    add(inode.extents);
  }
  for (const meta::KeyValue& chunk : list(cluster_.keys().all("x")))
    if (files.contains(cluster_.keys().parse_extents(chunk.key)->ino))
      add(*meta::decode_extents(chunk.value));
  require_stable(written_at_r_, "the tree at R");
}

void Monitor::snapshot_stored(SnapshotId id, const meta::Snapshot& record) {
  if (record.removed) return;
  Stored& stored = snapshots_[id];
  stored.pinned = pins_of(id, stored_pins());
  block::BlockSet manifest;
  for (const meta::KeyValue& part : list(keys_.manifest_parts(id))) {
    const std::vector<meta::DeviceRange> ranges = *meta::decode_freed(part.value);
    if (manifest.empty()) stored.token_block = ranges.at(0).block;
    for (const meta::DeviceRange range : ranges) manifest.add(range);
  }
  stored.token_hash = record.token_hash;
  if (manifest.empty()) fail("a snapshot is stored without a manifest");
  require_stable(stored.pinned, "a new snapshot");
  require_stable(manifest, "a new manifest");
}

check::VolumeRecords Monitor::stored_pins() const {
  check::VolumeRecords records;
  for (const meta::KeyValue& pin : list(cluster_.keys().all("pin"))) {
    const meta::VolumeKey key = *keys_.parse(pin.key);
    records.pins[key.snapshot].push_back({key, pin.value});
  }
  for (const meta::KeyValue& member : list(cluster_.keys().all("chain")))
    records.chains.add(keys_.parse(member.key)->volume, keys_.parse(member.key)->snapshot);
  return records;
}

block::BlockSet Monitor::pins_of(SnapshotId id, const check::VolumeRecords& records) const {
  return check::pinned_blocks(records, id,
                              *meta::decode_super(list(cluster_.keys().super()).at(0).value));
}

void Monitor::check_pins() {
  const check::VolumeRecords records = stored_pins();
  std::vector<SnapshotId> changed;
  for (const auto& [id, stored] : snapshots_)
    if (!volume::toggled(stored.pinned.inside(block::BlockSet::kAll),
                         pins_of(id, records).inside(block::BlockSet::kAll))
             .empty())
      changed.push_back(id);
  for (const SnapshotId id : changed) pins_changed(id);
}

// A change of the record that a hold has not seen would drop it, so the previous version counts.
void Monitor::check_holds(const meta::VolumeKey& key, const meta::KeyValue& stored) {
  if (key.kind == KeyKind::kSnapshot) {
    const meta::Snapshot snapshot = *meta::decode_snapshot(stored.value);
    if (held_.erase(key.snapshot) > 0 && snapshot.removed) fail("a held snapshot is removed");
    if (snapshot.holds.contains(kTestHold)) held_[key.snapshot] = snapshot.volume;
  } else if (key.kind != KeyKind::kVolume && key.kind != KeyKind::kJob) {
    return;
  }
  for (const meta::KeyValue& job : list(keys_.jobs(meta::JobKind::kReclaim))) {
    const VolumeId id{keys_.parse(job.key)->number};
    const auto record = list(keys_.volume(id));
    const meta::Volume volume =
        record.empty() ? meta::Volume{} : *meta::decode_volume(record[0].value);
    if (!volume.replaced && !volume.holds.empty()) fail("a held volume is removed");
    if (!meta::decode_job(job.value)->with_snapshots) continue;
    for (const auto& [snapshot, lineage] : held_)
      if (lineage == volume.lineage_of(id)) fail("a volume is removed with a held snapshot");
  }
}

void Monitor::pins_changed(SnapshotId id) {
  const auto record = list(keys_.snapshot(id));
  if (!record.empty() && !meta::decode_snapshot(record[0].value)->removed)
    fail(fmt::format("the pins of snapshot {:x} change", id.v));
  const auto stored = snapshots_.extract(id);
  const SimDisk::Block token = cluster_.disk().peek_stable(stored.mapped().token_block);
  if (block::sha256({reinterpret_cast<const char*>(token.data()), token.size()}) ==
      stored.mapped().token_hash)
    fail("a pin is deleted while the snapshot's token is valid");
  if (list(keys_.clones(id)).empty()) return;
  cluster_.check_image();  // finds a borrowed block without a pin
  const block::BlockSet& left = snapshots_[id].pinned = pins_of(id, stored_pins());
  for (const meta::DeviceRange run : left.inside(block::BlockSet::kAll))
    if (stored.mapped().pinned.count(run) < run.blocks) fail("a removed snapshot gains a pin");
}

// A volume may exceed a limit that has been lowered, so only the highest one counts.
void Monitor::check_quota(VolumeId volume) {
  const auto record = list(keys_.volume(volume));
  if (record.empty()) return fail("a quota key is put for a volume that is gone");
  const meta::Volume settings = *meta::decode_volume(record[0].value);
  const meta::Amount limit = settings.limit;
  meta::Amount& highest = highest_limits_[settings.lineage_of(volume)];
  // Each epoch counts with the most that it may leave behind.
  std::map<std::pair<NodeName, Epoch>, meta::Amount> usages, allowances;
  for (const meta::KeyValue& stored : list(keys_.quota_records(volume))) {
    const meta::VolumeKey key = *keys_.parse(stored.key);
    const std::pair holder{key.node, key.epoch};
    usages.try_emplace(holder);
    (key.kind == KeyKind::kAllowance ? allowances : usages)[holder] =
        *meta::decode_amount(stored.value);
  }
  // New extents may exceed the limit of metadata, so only directed tests check that one.
  for (const auto part : {&meta::Amount::blocks, &meta::Amount::inodes}) {
    highest.*part = std::max(highest.*part, limit.*part == 0 ? INT64_MAX : limit.*part);
    std::int64_t used = 0, promised = 0;
    for (const auto& [holder, amount] : usages) {
      const auto epoch = cluster_.etcd().range({cluster_.keys().epoch(holder.first)}, {})->kvs;
      const bool current = !epoch.empty() && *meta::decode_epoch(epoch[0].value) == holder.second;
      used += amount.*part;
      promised += current ? allowances[holder].*part : amount.*part;
      if (current && amount.*part > allowances[holder].*part)
        fail(fmt::format("{} uses {} of volume {:x}, with an allowance of {}", holder.first,
                         amount.*part, volume.v, allowances[holder].*part));
    }
    if (promised > highest.*part)
      fail(fmt::format("volume {:x} uses {} {} and has promised {}, with a limit of {}", volume.v,
                       used, part == &meta::Amount::blocks ? "blocks" : "inodes", promised,
                       highest.*part));
  }
}

void Monitor::check_write(const std::string& node, std::uint64_t block, std::uint64_t blocks) {
  if (written_at_r_.count({block, blocks}) > 0)
    fail(fmt::format("{} writes to blocks {}+{}, which were written at R", node, block, blocks));
  for (const auto& [id, stored] : snapshots_)
    if (id != under_repair && stored.pinned.count({block, blocks}) > 0)
      fail(fmt::format("{} writes to blocks {}+{}, which snapshot {:x} pins", node, block, blocks,
                       id.v));
}

void Monitor::require_stable(const block::BlockSet& blocks, const std::string& what) {
  if (cluster_.disk().unflushed_blocks() == 0) return;
  for (const meta::DeviceRange range : blocks.inside(block::BlockSet::kAll))
    for (std::uint64_t block = range.block; block < range.end(); block++)
      if (cluster_.disk().peek(block) != cluster_.disk().peek_stable(block))
        fail(fmt::format("a power cut would change block {} of {}", block, what));
}

}  // namespace etcfs::sim
