// Snapshots and clones. A repair never releases a snapshot itself. It leaves a release job for the
// next mount, which also invalidates the backups that depend on the snapshot.
#include <fmt/format.h>

#include <algorithm>

#include "check/check.h"
#include "check/repair/draft.h"
#include "volume/pins.h"
#include "volume/replicas.h"

namespace etcfs::repair {
namespace {

using meta::DeviceRange;
using meta::JobKind;
constexpr std::size_t kHashBytes = 32;

bool is_possible(SnapshotId id) {
  return id > meta::kFirstViewFamily && id <= meta::kFirstSnapshot;
}

class SnapshotPass {
 public:
  SnapshotPass(Draft& draft, const check::ManifestStates& manifests)
      : draft_(draft),
        image_(draft.image()),
        stored_(image_.volume_records),
        records_(draft.volume_records()),
        keys_(image_.keys),
        manifests_(manifests) {}

  SnapshotBlocks run() {
    drop_impossible_numbers();
    fix_pins();
    fix_clones();
    if (image_.has_borrowed_extents)
      draft_.for_each_inode([this](Ino ino, meta::Inode& inode) { fix_borrowed(ino, inode); });
    replace_lost_records();
    fix_chains();
    for (auto& [id, snapshot] : records_.snapshots) fix_state(id, snapshot);
    fix_names();
    fix_counter();
    std::erase_if(records_.backups,
                  [this](SnapshotId id) { return !is_live(id) && dangling(keys_.backup(id)); });
    claim_manifests();
    return std::move(blocks_);
  }

 private:
  void report(std::string_view code, SnapshotId id, std::string message) {
    const auto snapshot = stored_.snapshots.find(id);
    if (snapshot == stored_.snapshots.end())
      draft_.report(code, {}, fmt::format("snapshot {:010x}: {}", id.v, message));
    else
      draft_.report(code, draft_.paths().of_snapshot(snapshot->second), std::move(message));
  }
  bool dangling(const std::string& key) {
    draft_.report("removed", {}, "remove the dangling key " + check::printable(key));
    return true;
  }
  bool is_live(SnapshotId id) const {
    const auto snapshot = records_.snapshots.find(id);
    return snapshot != records_.snapshots.end() && !snapshot->second.removed;
  }
  BlockSet pins_of(SnapshotId id) const {
    return check::pinned_blocks(records_, id, *image_.super);
  }
  // Only the manifest can tell what a snapshot that is in use has lost.
  void require_manifest(SnapshotId id) {
    if (is_live(id) || (records_.snapshots.contains(id) && records_.has_clones(id)))
      draft_.require_device();
  }

  void drop_impossible_numbers() {
    const auto impossible = [this](const auto& item) {
      if (!is_possible(item.first)) report("removed", item.first, "remove an impossible number");
      return !is_possible(item.first);
    };
    std::erase_if(records_.snapshots, impossible);
    std::erase_if(records_.pins, impossible);
    std::erase_if(records_.manifests, impossible);
    std::erase_if(records_.clones, impossible);
    const meta::Job* const intent = records_.job(JobKind::kCreate);
    if (intent == nullptr || !records_.snapshots.contains(intent->snapshot)) return;
    report("removed", intent->snapshot, "remove the intent to create it again");
    records_.jobs.erase({JobKind::kCreate, {}});
  }

  // Changes the records of one snapshot, and with them the pins of all older ones in its chain.
  void toggle_pins(SnapshotId id, const BlockSet& blocks) {
    std::map<std::string, std::string> values;
    for (check::PinRecord& pin : std::exchange(records_.pins[id], {}))
      values[key_of(keys_, pin)] = std::move(pin.value);
    for (const meta::PutOp& op : volume::pin_records(keys_, image_.super->arena_blocks, id, blocks))
      values[op.key] = volume::toggled_pins(values[op.key], op.value).value_or("");
    for (auto& [key, value] : values)
      if (!value.empty()) records_.pins[id].push_back({keys_.parse(key).value(), std::move(value)});
  }

  // A member without pins does not affect the others.
  void fix_chains() {
    for (const auto& [id, chain] : stored_.chains.members())
      if (!records_.may_hold_blocks(id) && dangling(keys_.chain_member(chain, id)))
        records_.chains.erase(id);
  }

  void fix_pins() {
    for (auto& [id, pins] : records_.pins) {
      const auto damaged = [this](const auto& pin) { return !pinned_by(pin, *image_.super); };
      if (std::erase_if(pins, damaged) == 0) continue;
      for (std::optional<SnapshotId> at = id; at; at = records_.chains.heir(*at))
        require_manifest(*at);
      report("removed", id, "remove the undecodable pins");
    }
    // Each repair leaves the pins of all other snapshots as they are.
    for (const auto& [id, state] : manifests_) pin_again(id, state.unpinned);
    for (const auto& [id, blocks] : unpinned_without_manifest()) pin_again(id, blocks);
    std::erase_if(records_.pins, [](const auto& item) { return item.second.empty(); });
  }

  void pin_again(SnapshotId id, const BlockSet& blocks) {
    if (blocks.empty() || !is_possible(id)) return;
    toggle_pins(id, blocks);
    if (const auto heir = records_.chains.heir(id)) toggle_pins(*heir, blocks);
    report("suspect", id,
           fmt::format("pin {} blocks again; if they were reused meanwhile, the snapshot and its "
                       "clones hold other bytes",
                       blocks.count(BlockSet::kAll)));
  }

  // A removed snapshot that has freed its manifest must pin what its clones borrow.
  std::map<SnapshotId, BlockSet> unpinned_without_manifest() {
    std::map<SnapshotId, BlockSet> pins, unpinned;
    for (const auto& [id, snapshot] : records_.snapshots)
      if (snapshot.last_pass && !records_.manifests.contains(id)) pins[id] = pins_of(id);
    if (pins.empty()) return unpinned;
    draft_.for_each_inode([&](Ino, const meta::Inode& inode) {
      const auto volume = records_.volumes.find(inode.volume);
      if (volume == records_.volumes.end()) return;
      const SnapshotId origin = volume->second.origin;
      if (!pins.contains(origin) || !records_.clones.contains({origin, inode.volume})) return;
      for (const meta::Extent& e : inode.extents)
        for (const DeviceRange range : {blocks_in(e), e.sum_range()})
          if (e.borrowed() && range.block != 0 && range.end() <= image_.super->device_blocks)
            for (const DeviceRange part : pins.at(origin).outside(range))
              unpinned[origin].add(part);
    });
    return unpinned;
  }

  // Of the snapshots that the record and the clone keys name, the one that pins the most.
  SnapshotId choose_origin(VolumeId id, SnapshotId stated) {
    BlockSet borrowed;
    draft_.for_each_inode([&](Ino, const meta::Inode& inode) {
      for (const meta::Extent& e : inode.extents)
        if (inode.volume == id && e.borrowed()) borrowed.add(blocks_in(e));
    });
    std::set<SnapshotId> candidates{stated};
    for (const auto& [origin, clone] : records_.clones)
      if (clone == id) candidates.insert(origin);
    std::pair<std::uint64_t, SnapshotId> best;
    for (const SnapshotId origin : candidates) {
      const BlockSet pins = pins_of(origin);
      std::uint64_t covered = 0;
      for (const DeviceRange run : borrowed.inside(BlockSet::kAll)) covered += pins.count(run);
      if (covered > best.first) best = {covered, origin};
      if (covered < borrowed.count(BlockSet::kAll) && records_.snapshots.contains(origin))
        draft_.require_device();
    }
    return best.second;
  }

  void fix_clones() {
    std::set<VolumeId> with_key;
    for (const auto& [origin, id] : records_.clones) with_key.insert(id);
    std::set<std::pair<SnapshotId, VolumeId>> clones;
    for (auto& [id, volume] : records_.volumes) {
      if (volume.origin == SnapshotId{} ? with_key.contains(id)
                                        : !records_.clones.contains({volume.origin, id})) {
        volume.origin = choose_origin(id, volume.origin);
        draft_.report("corrected", draft_.paths().of(Ino(id, 0)), "correct the volume's origin");
      }
      if (volume.origin != SnapshotId{}) clones.emplace(volume.origin, id);
    }
    for (const auto& [id, end] : records_.loading) {
      SnapshotId& origin = records_.jobs.at({JobKind::kLoad, id}).snapshot;
      if (records_.clones.contains({origin, id}))
        clones.emplace(origin, id);
      else if (std::exchange(origin, {}) != SnapshotId{})
        draft_.report("corrected", {}, "remove the origin from " + keys_.job(JobKind::kLoad, id));
    }
    for (const auto& clone : records_.clones)
      if (!clones.contains(clone)) dangling(keys_.clone(clone.first, clone.second));
    records_.clones = std::move(clones);
  }

  // The file takes over the blocks that nothing pins. plan_space() copies those that are in use.
  void fix_borrowed(Ino ino, meta::Inode& inode) {
    if (std::ranges::none_of(inode.extents, &meta::Extent::borrowed)) return;
    const auto volume = records_.volumes.find(inode.volume);
    const SnapshotId origin =
        volume == records_.volumes.end() ? SnapshotId{} : volume->second.origin;
    const auto [pins, first] = origin_pins_.try_emplace(origin);
    if (first) pins->second = pins_of(origin);
    std::uint64_t unpinned = 0;
    for (meta::Extent& e : std::exchange(inode.extents, {})) {
      const DeviceRange blocks = blocks_in(e);
      // A file cannot take over a sum block, because other files may borrow it too.
      if (e.borrowed() && e.sums.in_block()) {
        const bool lost = pins->second.count(e.sum_range()) == 0;
        unpinned += lost;
        if (lost || pins->second.count(blocks) < blocks.blocks) e.sums = {};
      }
      for (const DeviceRange part :
           e.borrowed() ? pins->second.inside(blocks) : std::vector{blocks})
        inode.extents.push_back(slice(e, part));
      if (!e.borrowed()) continue;
      for (const DeviceRange part : pins->second.outside(blocks)) {
        inode.extents.emplace_back(slice(e, part)).flags = 0;
        unpinned += part.blocks;
      }
    }
    if (unpinned == 0) return;
    require_manifest(origin);
    std::ranges::sort(inode.extents, {}, &meta::Extent::file_block);
    draft_.store(ino, inode);
    draft_.report(
        "suspect", draft_.paths().of(ino),
        fmt::format("{} borrowed blocks were not pinned, and may hold other bytes", unpinned));
  }

  void replace_lost_records() {
    std::set<SnapshotId> lost;
    for (const auto& [id, pins] : records_.pins)
      if (!records_.may_hold_blocks(id)) lost.insert(id);
    for (const auto& [id, parts] : records_.manifests)
      if (!records_.may_hold_blocks(id)) lost.insert(id);
    for (const auto& [id, clone] : records_.clones)
      if (!records_.snapshots.contains(id)) lost.insert(id);
    for (const SnapshotId id : lost) {
      // With a hash, the release erases the token, on which a backup may rely.
      records_.snapshots[id] = {.name = fmt::format("#{}", id.v),
                                .token_hash = std::string(kHashBytes, '\0'),
                                .removed = true};
      if (const auto& members = records_.chains.members(); members.contains(id))
        records_.snapshots[id].volume = members.at(id);
      if (const meta::Job* intent = records_.job(JobKind::kCreate);
          intent && intent->snapshot == id)
        records_.jobs.erase({JobKind::kCreate, {}});
      report("data-lost", id, "its record is lost, so it is removed; its clones keep their data");
    }
  }

  // The name key decides between a record and its job, because removal deletes the name.
  void fix_state(SnapshotId id, meta::Snapshot& snapshot) {
    const auto name = stored_.snapshot_names.find({snapshot.volume, snapshot.name});
    const bool named = name != stored_.snapshot_names.end() && name->second == id;
    if (is_released(records_, id) &&
        (named || !snapshot.removed || records_.has_clones(id) || records_.pins.contains(id) ||
         records_.chains.members().contains(id) || records_.manifests.contains(id))) {
      records_.jobs.erase({JobKind::kSettle, id});
      report("removed", id, "remove the job that would delete its record");
    }
    const bool releasing = records_.job(JobKind::kRelease, id) != nullptr;
    if (releasing && !snapshot.removed && !snapshot.holds.empty()) {
      records_.jobs.erase({JobKind::kRelease, id});
      report("corrected", id, "keep the snapshot, because it has a hold");
    } else if (named && (snapshot.removed != releasing)) {
      snapshot.removed = false;
      records_.jobs.erase({JobKind::kRelease, id});
      report("corrected", id, "keep the snapshot, because it still has its name");
    } else if (releasing && !snapshot.removed) {
      snapshot.removed = true;
      report("corrected", id, "mark the snapshot as removed");
    } else if (snapshot.removed && !releasing && !records_.has_clones(id) &&
               !is_released(records_, id)) {
      draft_.put_job(JobKind::kRelease, id);
      report("corrected", id, "let the next mount release the removed snapshot");
    }
  }

  // A snapshot whose record disagrees with the name keys takes the name that leads to it.
  void fix_names() {
    auto& names = records_.snapshot_names = {};
    std::map<SnapshotId, std::pair<VolumeId, std::string>> offered;
    std::set<SnapshotId> named;
    for (const auto& [name, id] : stored_.snapshot_names) {
      if (!is_live(id)) continue;
      const meta::Snapshot& snapshot = records_.snapshots.at(id);
      offered[id] = name;
      if (name != std::pair(snapshot.volume, snapshot.name)) continue;
      names[name] = id;
      named.insert(id);
    }
    for (auto& [id, snapshot] : records_.snapshots) {
      if (snapshot.removed || named.contains(id)) continue;
      const auto own = stored_.snapshot_names.find({snapshot.volume, snapshot.name});
      const bool available =
          own != stored_.snapshot_names.end() && !names.contains({snapshot.volume, snapshot.name});
      const std::string prefix = snapshot.replica ? fmt::format("{}-", volume::kReplicaPrefix) : "";
      if (offered.contains(id) && !available && offered.at(id).second.starts_with(prefix))
        std::tie(snapshot.volume, snapshot.name) = offered.at(id);
      for (int n = 0; !names.try_emplace({snapshot.volume, snapshot.name}, id).second; ++n)
        snapshot.name = fmt::format("{}recovered-{:010x}-{}", prefix, id.v, n);
      report("corrected", id, "name the snapshot '" + check::printable(snapshot.name) + "'");
    }
    for (const auto& [name, id] : stored_.snapshot_names)
      if (!names.contains(name)) dangling(keys_.snapshot_name(name.first, name.second));
  }

  void fix_counter() {
    SnapshotId& next = records_.next_snapshot;
    for (auto& [id, snapshot] : records_.snapshots) {
      if (snapshot.numbers() > id.v - meta::kFirstViewFamily.v) {
        snapshot.families = 1;
        report("corrected", id, "reset the impossible number of families");
      }
      next.v = std::min(next.v, id.v - std::max<std::uint64_t>(snapshot.numbers(), 1));
    }
    if (next == stored_.next_snapshot) return;
    // An aborted snapshot has no record.
    for (const auto& [name, job] : records_.jobs)
      for (const SnapshotId id : {name.second, job.snapshot})
        if (is_possible(id)) next.v = std::min(next.v, id.v - 1);
    draft_.report("rebuilt", {}, fmt::format("set counter/snapshot to {}", next.v));
  }

  // The release of a snapshot overwrites its first block and frees the others. So a snapshot
  // keeps blocks that are also in use elsewhere only if its checksums prove them to be its own.
  void claim_manifests() {
    BlockSet in_use;
    std::set<SnapshotId> pinning;
    for (const auto& [id, pins] : records_.pins) pinning.insert(id);
    for (const auto& [id, chain] : records_.chains.members()) pinning.insert(id);
    for (const SnapshotId id : pinning)
      for (const DeviceRange run : pins_of(id).inside(BlockSet::kAll)) {
        blocks_.pinned.add(run);
        if (is_live(id) || records_.has_clones(id)) in_use.add(run);
      }
    if (records_.manifests.empty()) return;
    draft_.for_each_inode([&in_use](Ino, const meta::Inode& inode) {
      for (const meta::Extent& e : inode.extents) in_use.add(blocks_in(e));
    });
    for (const bool verified : {true, false})
      for (const auto& [id, parts] : stored_.manifests) {
        const auto state = manifests_.find(id);
        if (verified != (state != manifests_.end() && state->second.damage.empty())) continue;
        if (!records_.manifests.contains(id) || claim(id, verified ? nullptr : &in_use)) continue;
        require_manifest(id);
        records_.manifests.erase(id);
        report(is_live(id) ? "data-lost" : "removed", id,
               "drop the manifest, whose blocks are in use elsewhere or do not exist");
      }
  }

  bool claim(SnapshotId id, const BlockSet* in_use) {
    BlockSet own;
    for (const DeviceRange range : records_.manifest_blocks(id)) {
      if (range.block == 0 || range.end() > image_.super->device_blocks ||
          own.count(range) + blocks_.manifests.count(range) > 0 ||
          (in_use != nullptr && in_use->count(range) > 0))
        return false;
      own.add(range);
    }
    for (const DeviceRange run : own.inside(BlockSet::kAll)) blocks_.manifests.add(run);
    return true;
  }

  Draft& draft_;
  const check::Image& image_;
  const check::VolumeRecords& stored_;
  check::VolumeRecords& records_;
  const meta::VolumeKeys keys_;
  const check::ManifestStates& manifests_;
  std::map<SnapshotId, BlockSet> origin_pins_;  // a cache
  SnapshotBlocks blocks_;
};

}  // namespace

SnapshotBlocks plan_snapshots(Draft& draft, const check::ManifestStates& manifests) {
  return draft.has_volumes() ? SnapshotPass(draft, manifests).run() : SnapshotBlocks();
}

}  // namespace etcfs::repair
