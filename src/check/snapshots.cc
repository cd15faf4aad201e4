// Snapshots and clones: their names, jobs, pins and borrowed extents (docs/format/volumes.md).
#include <spdlog/fmt/fmt.h>

#include "block/block_set.h"
#include "check/check.h"
#include "meta/schema/features.h"
#include "volume/stored_manifest.h"

namespace etcfs::check {
namespace {

using meta::JobKind;

class SnapshotCheck {
 public:
  SnapshotCheck(const Image& image, Findings& out)
      : image_(image), records_(image.volume_records), keys_(image.keys), out_(out) {}

  void check() {
    for (const auto& [id, snapshot] : records_.snapshots) {
      check_counter(id, snapshot);
      if (is_released(records_, id) && (!snapshot.removed || records_.has_clones(id)))
        report(Code::kJobInvalid, keys_.job(JobKind::kSettle, id), "the snapshot is not released");
      if (snapshot.removed)
        check_removed(id);
      else
        check_live(id, snapshot);
    }
    check_references();
    check_clones();
    if (!image_.super) return;
    check_pins();
    check_borrowed();
  }

 private:
  void report(Code code, std::string key, std::string message) {
    out_.push_back({code, std::move(key), std::move(message)});
  }
  bool broken(const std::string& key) const { return image_.broken.contains(key); }
  bool has_job(JobKind kind, Family number) const {
    return records_.job(kind, number) != nullptr || broken(keys_.job(kind, number));
  }

  void check_counter(SnapshotId id, const meta::Snapshot& snapshot) {
    if (id.v < records_.next_snapshot.v + std::max<std::uint64_t>(snapshot.numbers(), 1) &&
        !broken(keys_.snapshot_counter()))
      report(Code::kSnapshotCounter, keys_.snapshot(id),
             fmt::format("the snapshot has {} families, the counter is at {:010x}",
                         snapshot.numbers(), records_.next_snapshot.v));
  }

  void check_removed(SnapshotId id) {
    if (!has_job(JobKind::kRelease, id) && !is_released(records_, id) &&
        !broken(keys_.job(JobKind::kSettle, id)) && !records_.has_clones(id))
      report(Code::kSnapshotUnreleased, keys_.snapshot(id),
             "the snapshot is removed, and has neither a job nor a clone");
  }

  void check_live(SnapshotId id, const meta::Snapshot& snapshot) {
    const auto name = records_.snapshot_names.find({snapshot.volume, snapshot.name});
    if (name != records_.snapshot_names.end()
            ? name->second != id
            : !broken(keys_.snapshot_name(snapshot.volume, snapshot.name)))
      report(Code::kSnapshotName, keys_.snapshot(id),
             fmt::format("the name '{}' does not lead to the snapshot", printable(snapshot.name)));
    if (records_.job(JobKind::kRelease, id) != nullptr)
      report(Code::kJobInvalid, keys_.job(JobKind::kRelease, id), "the snapshot is not removed");
    std::uint64_t blocks = 0, next = 0;  // a lost part shifts all later ones
    if (const auto parts = records_.manifests.find(id); parts != records_.manifests.end())
      for (const auto& [part, ranges] : parts->second)
        if (part == next++) blocks += volume::block_count(ranges);
    const std::uint64_t needed = volume::kTokenBlocks + blocks_of(snapshot.manifest_bytes);
    if (blocks < needed && !image_.has_broken(keys_.manifest_parts(id)))
      report(Code::kSnapshotDamaged, keys_.snapshot(id),
             fmt::format("the manifest needs {} blocks and has {}", needed, blocks));
  }

  // A lost record is reported once, however many keys refer to it.
  void require_record(SnapshotId id, std::string key) {
    if (records_.snapshots.contains(id) || broken(keys_.snapshot(id))) return;
    if (missing_.insert(id).second)
      report(Code::kSnapshotMissing, std::move(key),
             fmt::format("there is no snapshot {:010x}", id.v));
  }
  void require_holder(SnapshotId id, std::string key) {
    if (!records_.may_hold_blocks(id) && !has_job(JobKind::kRelease, id) && !broken(keys_.intent()))
      require_record(id, std::move(key));
  }

  void check_references() {
    for (const auto& [name, id] : records_.snapshot_names) {
      const std::string key = keys_.snapshot_name(name.first, name.second);
      const auto found = records_.snapshots.find(id);
      if (found == records_.snapshots.end())
        require_record(id, key);
      else if (found->second.removed || name != std::pair(found->second.volume, found->second.name))
        report(Code::kSnapshotName, key,
               fmt::format("snapshot {:010x} is removed or has another name", id.v));
    }
    for (const auto& [id, parts] : records_.manifests)
      require_holder(id, keys_.manifest_part(id, parts.begin()->first));
    for (const auto& [id, pins] : records_.pins) require_holder(id, key_of(keys_, pins.front()));
    for (const auto& [id, chain] : records_.chains.members())
      require_holder(id, keys_.chain_member(chain, id));
    for (const SnapshotId id : records_.backups) require_record(id, keys_.backup(id));
    if (const meta::Job* intent = records_.job(JobKind::kCreate);
        intent != nullptr && records_.snapshots.contains(intent->snapshot))
      report(Code::kJobInvalid, keys_.intent(), "the snapshot exists already");
  }

  void check_clones() {
    std::set<std::pair<SnapshotId, VolumeId>> expected;
    const auto expect = [&](SnapshotId origin, VolumeId id, std::string key) {
      if (origin == SnapshotId{}) return;
      expected.emplace(origin, id);
      if (!records_.clones.contains({origin, id}))
        report(Code::kCloneKey, std::move(key),
               fmt::format("no clone key keeps its origin, snapshot {:010x}", origin.v));
    };
    for (const auto& [id, volume] : records_.volumes) expect(volume.origin, id, keys_.volume(id));
    for (const auto& [id, end] : records_.loading)
      expect(records_.job(JobKind::kLoad, id)->snapshot, id, keys_.job(JobKind::kLoad, id));
    for (const auto& [origin, id] : records_.clones) {
      require_record(origin, keys_.clone(origin, id));
      if (!expected.contains({origin, id}) && !broken(keys_.volume(id)) &&
          !broken(keys_.job(JobKind::kLoad, id)))
        report(Code::kCloneKey, keys_.clone(origin, id), "no such volume has this origin");
    }
  }

  void check_pins() {
    for (const auto& [id, pins] : records_.pins)
      for (const PinRecord& record : pins) {
        if (pinned_by(record, *image_.super)) continue;
        for (std::optional<SnapshotId> at = id; at; at = records_.chains.heir(*at))
          damaged_pins_.insert(*at);
        report(Code::kRecordCorrupt, key_of(keys_, record),
               "the pins do not decode, or lie outside their arena");
      }
    for (const auto& [id, volume] : records_.volumes)
      if (volume.origin != SnapshotId{} && !origin_pins_.contains(volume.origin))
        origin_pins_[volume.origin] = pinned_blocks(records_, volume.origin, *image_.super);
  }

  void check_borrowed() {
    if (!image_.has_borrowed_extents) return;
    for (const auto& [ino, inode] : image_.inodes) {
      check_borrowed(ino, inode.extents, std::nullopt);
      if (const auto chunks = image_.external.find(ino); chunks != image_.external.end())
        for (const auto& [chunk, extents] : chunks->second) check_borrowed(ino, extents, chunk);
    }
  }

  void check_borrowed(Ino ino, const std::vector<meta::Extent>& extents,
                      std::optional<meta::RecordStart> chunk) {
    const VolumeId id = records_.owner_of(ino.family());
    const auto volume = records_.volumes.find(id);
    const SnapshotId origin =
        volume == records_.volumes.end() ? SnapshotId{} : volume->second.origin;
    const auto pins = origin_pins_.find(origin);
    std::uint64_t unpinned = 0;
    for (const meta::Extent& e : extents)
      if (e.borrowed())
        for (const meta::DeviceRange range : {{e.device_block, e.blocks}, e.sum_range()})
          unpinned += range.blocks - (pins == origin_pins_.end() ? 0 : pins->second.count(range));
    if (unpinned == 0 || damaged_pins_.contains(origin)) return;
    // check_volumes() reports a lost record or range.
    if (id != image_.inodes.at(ino).volume ||
        (id != VolumeId{} && volume == records_.volumes.end()))
      return;
    report(
        Code::kBorrowedUnpinned,
        chunk ? meta::extents_key(image_.keys, ino, *chunk) : image_.keys.inode(ino),
        origin == SnapshotId{}
            ? fmt::format("{} blocks are borrowed, but the file is in no clone", unpinned)
            : fmt::format("snapshot {:010x} does not pin {} borrowed blocks", origin.v, unpinned));
  }

  const Image& image_;
  const VolumeRecords& records_;
  const meta::VolumeKeys keys_;
  Findings& out_;
  std::map<SnapshotId, block::BlockSet> origin_pins_;
  std::set<SnapshotId> damaged_pins_, missing_;
};

}  // namespace

bool is_released(const VolumeRecords& records, SnapshotId id) {
  const meta::Job* const job = records.job(JobKind::kSettle, id);
  return job != nullptr && job->since == Revision{} && !job->partial;
}

void check_snapshots(const Image& image, Findings& out) {
  if ((image.features_used & meta::kFeatureVolumes) != 0) SnapshotCheck(image, out).check();
}

}  // namespace etcfs::check
