// Volumes: their family ranges, their roots and their usage (docs/format/volumes.md).
#include <spdlog/fmt/fmt.h>

#include "check/check.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"

namespace etcfs::check {
namespace {

using meta::JobKind;
using Kind = meta::VolumeKey::Kind;

class VolumeCheck {
 public:
  VolumeCheck(const Image& image, Findings& out)
      : image_(image), records_(image.volume_records), keys_(image.keys), out_(out) {}

  void check() {
    check_ranges();
    check_inodes();
    check_entries();
    check_jobs();
    for (const auto& [id, list] : records_.quotas) {
      require_record(id, key_of(keys_, list.front()));
      check_allowances(list);
    }
    for (const auto& [id, volume] : records_.volumes) {
      if (records_.loading.contains(id)) {
        report(Code::kJobInvalid, keys_.volume(id), "the volume has a record and a load job");
        continue;
      }
      check_root(id, volume);
      check_usage(id, volume);
      if (volume.replica.copy_of != 0) check_copy(id, volume);
      check_lineage(id, volume);
    }
    check_lineage_keys();
  }

 private:
  void report(Code code, std::string key, std::string message) {
    out_.push_back({code, std::move(key), std::move(message)});
  }

  void require_record(VolumeId id, std::string key) {
    if (records_.volumes.contains(id) || image_.broken.contains(keys_.volume(id))) return;
    if (missing_.insert(id).second)
      report(Code::kVolumeMissing, std::move(key), fmt::format("there is no volume {:010x}", id.v));
  }

  void check_ranges() {
    if (image_.family_counter > meta::kFirstViewFamily)
      report(Code::kRecordCorrupt, image_.keys.family_counter(),
             "the counter is in the range of snapshot families");
    const FamilyBlock* last = nullptr;  // the one that reaches furthest
    for (const auto& [first, block] : records_.family_blocks) {
      const std::string key = keys_.family_block(block.volume, first);
      require_record(block.volume, key);
      if (first < block.volume || block.volume <= kRootFamily)
        report(Code::kVolumeRange, key, "the range begins below the volume's root");
      else if (last != nullptr && first < last->end)
        report(Code::kVolumeRange, key,
               fmt::format("the range overlaps one of volume {:010x}", last->volume.v));
      else if (overlaps_loading(first, block.end))
        report(Code::kVolumeRange, key, "the range overlaps a volume that is being loaded");
      check_reserved(key, block.end);
      if (last == nullptr || block.end > last->end) last = &block;
    }
  }
  bool overlaps_loading(Family first, Family end) const {
    const auto next = records_.loading.lower_bound(first);
    return records_.is_loading(first) || (next != records_.loading.end() && next->first < end);
  }
  void check_reserved(const std::string& key, Family end) {
    if (image_.family_counter && end > *image_.family_counter)
      report(Code::kFamilyBeyondCounter, key,
             fmt::format("families up to {:010x}, the counter is at {:010x}", end.v,
                         image_.family_counter->v));
  }

  // A node would give such a number to a second directory.
  void check_spare(Family used) {
    const auto first = records_.range_with_spare(used);
    if (first && wrong_spares_.insert(*first).second)
      report(Code::kVolumeRange, keys_.family_block(records_.owner_of(used), *first),
             fmt::format("family {:010x} is in use, but the range lists it as spare", used.v));
  }

  // A lost vfam/ record affects many inodes, and is reported once.
  void check_inodes() {
    std::set<std::pair<VolumeId, VolumeId>> reported;
    for (const auto& [ino, inode] : image_.inodes) {
      check_spare(ino.family());
      check_spare(inode.birth_family);
      const VolumeId owner = records_.owner_of(ino.family());
      if (inode.volume != owner) {
        miscounted_.insert({owner, inode.volume});
        if (reported.emplace(owner, inode.volume).second &&
            !image_.has_broken(keys_.family_blocks(inode.volume)))
          report(Code::kInodeVolume, image_.keys.inode(ino),
                 fmt::format("the inode is in volume {:010x}, its family in volume {:010x}",
                             inode.volume.v, owner.v));
        continue;
      }
      if (ino.is_directory() && inode.birth_family != kRenameFamily &&
          (records_.owner_of(inode.birth_family) != owner ||
           records_.is_loading(inode.birth_family)) &&
          !image_.has_broken(keys_.family_blocks(owner)))
        report(Code::kBirthFamily, image_.keys.inode(ino),
               fmt::format("allocates in family {:010x}, which is outside its volume",
                           inode.birth_family.v));
      if (owner != VolumeId{}) count(ino, inode, counted_[owner]);
    }
  }

  void count(Ino ino, const meta::Inode& inode, meta::Amount& sum) const {
    meta::add_usage(sum, meta::inode_usage(inode) + meta::extent_usage(inode.extents));
    sum.metadata += image_.inodes.xattr_usage(ino).all - meta::xattr_usage(inode);
    if (const auto chunks = image_.external.find(ino); chunks != image_.external.end())
      for (const auto& [chunk, extents] : chunks->second)
        meta::add_usage(sum, meta::extent_usage(extents));
  }

  void check_entries() {
    for (const auto& [directory, list] : image_.entries) {
      const VolumeId home = records_.owner_of(directory.family());
      for (const Entry& entry : list) {
        const Ino target = entry.dirent.ino;
        if (home != VolumeId{}) counted_[home].metadata += meta::entry_usage(entry.name);
        if (records_.is_reclaimed_root(target))
          report(Code::kJobInvalid, keys_.job(JobKind::kReclaim, target.family()),
                 "the volume still has an entry");
        if (records_.owner_of(target.family()) != home) check_crossing(directory, entry);
      }
    }
  }

  // If the inodes agree with each other, check_inodes() has reported the range.
  void check_crossing(Ino directory, const Entry& entry) {
    const Ino target = entry.dirent.ino;
    const auto from = image_.inodes.find(directory), to = image_.inodes.find(target);
    if (!from || !to || from->volume == to->volume) return;
    if (from->volume == VolumeId{} && target == Ino(to->volume, 0)) return;
    report(Code::kEntryVolume, image_.keys.dirent(directory, entry.name),
           fmt::format("the directory is in volume {:010x}, inode {:016x} in volume {:010x}",
                       from->volume.v, target.v, to->volume.v));
  }

  void check_jobs() {
    for (const auto& [name, job] : records_.jobs) {
      const auto [kind, id] = name;
      if (kind == JobKind::kLoad && records_.loading.contains(id))
        check_reserved(keys_.job(kind, id), records_.loading.at(id));
      else if (kind == JobKind::kLoad)
        report(Code::kJobInvalid, keys_.job(kind, id), "its family range is empty or in use");
      else if (kind == JobKind::kReclaim)
        require_record(id, keys_.job(kind, id));
    }
  }

  void check_root(VolumeId id, const meta::Volume& volume) {
    if (records_.job(JobKind::kReclaim, id) != nullptr) return;
    const Entry* const entry = image_.find_entry(volume.parent, volume.name);
    if (entry != nullptr ? entry->dirent.ino != Ino(id, 0)
                         : !image_.broken.contains(image_.keys.dirent(volume.parent, volume.name)))
      report(Code::kVolumeRoot, keys_.volume(id),
             fmt::format("no entry '{}' in directory {:016x} names the volume's root",
                         printable(volume.name), volume.parent.v));
    else if (records_.owner_of(id) != id && !miscounted_.contains(id))
      report(Code::kVolumeRange, keys_.volume(id), "no range of the volume contains its root");
  }

  void check_lineage(VolumeId id, const meta::Volume& volume) {
    const VolumeId lineage = volume.lineage;
    if (volume.replaced) {
      if (records_.job(JobKind::kReclaim, id) == nullptr &&
          !image_.broken.contains(keys_.job(JobKind::kReclaim, id)))
        report(Code::kVolumeLineage, keys_.volume(id),
               "the volume is replaced, and no job deletes it");
      return;
    }
    const auto current = records_.lineages.find(volume.lineage_of(id));
    if (current != records_.lineages.end()
            ? current->second != id
            : lineage != VolumeId{} && !image_.broken.contains(keys_.lineage(lineage)))
      report(
          Code::kVolumeLineage, keys_.volume(id),
          fmt::format("its lineage {:010x} does not lead to the volume", volume.lineage_of(id).v));
  }

  void check_lineage_keys() {
    for (const auto& [lineage, id] : records_.lineages) {
      const auto volume = records_.volumes.find(id);
      if (volume == records_.volumes.end())
        require_record(id, keys_.lineage(lineage));
      else if (volume->second.replaced || volume->second.lineage != lineage)
        report(Code::kVolumeLineage, keys_.lineage(lineage),
               fmt::format("volume {:010x} is replaced, or of another lineage", id.v));
    }
  }

  void check_copy(VolumeId id, const meta::Volume& volume) {
    if (!volume.read_only)
      report(Code::kVolumeCopy, keys_.volume(id), "the replica is not read-only");
    else if (counted_[id].inodes > 1)
      report(Code::kVolumeCopy, keys_.volume(id), "the replica hides files of its own");
  }

  bool has_broken_records(VolumeId id) const {
    for (const std::string& key : image_.broken) {
      const auto chunk = image_.keys.parse_extents(key);
      const auto entry = image_.keys.parse_dirent(key);
      const auto ino = chunk ? chunk->ino : entry ? entry->directory : image_.keys.parse_inode(key);
      if (ino && records_.owner_of(ino->family()) == id) return true;
    }
    return image_.has_broken(keys_.quota_records(id));
  }

  void check_usage(VolumeId id, const meta::Volume& volume) {
    meta::Amount stored;
    if (const auto list = records_.quotas.find(id); list != records_.quotas.end())
      for (const QuotaRecord& record : list->second)
        if (record.key.kind != Kind::kAllowance) stored = stored + record.amount;
    const meta::Amount counted = counted_[id];
    if (!volume.usage_matches(stored, counted) && !miscounted_.contains(id) &&
        !has_broken_records(id))
      out_.push_back(usage_finding(keys_, id, stored, counted));
  }

  void check_allowances(const std::vector<QuotaRecord>& list) {
    std::map<NodeName, meta::Amount> allowances;  // their keys sort before those of the usage
    for (const QuotaRecord& record : list) {
      const auto& [key, amount] = record;
      const auto epoch = image_.epochs.find(key.node);
      if (epoch == image_.epochs.end() || epoch->second != key.epoch) continue;
      meta::Amount& allowance = allowances[key.node];
      if (key.kind == Kind::kAllowance)
        allowance = amount;
      else if ((amount.blocks > allowance.blocks || amount.inodes > allowance.inodes) &&
               !image_.broken.contains(keys_.allowance(key.volume, key.node, key.epoch)))
        report(Code::kVolumeAllowance, key_of(keys_, record),
               fmt::format("{} blocks and {} inodes are used, {} and {} are allowed", amount.blocks,
                           amount.inodes, allowance.blocks, allowance.inodes));
    }
  }

  const Image& image_;
  const VolumeRecords& records_;
  const meta::VolumeKeys keys_;
  Findings& out_;
  std::map<VolumeId, meta::Amount> counted_;
  std::set<VolumeId> miscounted_;  // it is unclear which inodes they have
  std::set<VolumeId> missing_;
  std::set<Family> wrong_spares_;
};

}  // namespace

Finding usage_finding(const meta::VolumeKeys& keys, VolumeId id, meta::Amount stored,
                      meta::Amount counted) {
  if (stored.blocks == counted.blocks && stored.inodes == counted.inodes)
    return {Code::kVolumeUsage, keys.volume(id),
            fmt::format("the usage is {} bytes of metadata, the volume has {}", stored.metadata,
                        counted.metadata)};
  return {Code::kVolumeUsage, keys.volume(id),
          fmt::format("the usage is {} blocks and {} inodes, the volume has {} and {}",
                      stored.blocks, stored.inodes, counted.blocks, counted.inodes)};
}

void check_volumes(const Image& image, Findings& out) {
  if ((image.features_used & meta::kFeatureVolumes) == 0) return;
  const std::uint64_t missing =
      image.super ? image.features_used & ~image.super->incompatible_features : 0;
  if (missing & meta::kFeatureVolumes)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "there are volumes or snapshots, but the feature 'volumes' is off"});
  else if (missing & meta::kFeatureMetadataQuota)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a volume's metadata is counted or it has spare families, but the feature "
                   "'metadata-quota' is off"});
  else if (missing & meta::kFeatureVolumeOverwrite)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a volume has an overwrite mode, but the feature 'volume-overwrite' is off"});
  else if (missing & meta::kFeatureClusters)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a volume has a cluster size, but the feature 'clusters' is off"});
  else if (missing & meta::kFeatureRetention)
    out.push_back(
        {Code::kFeatureMissing, image.keys.super(),
         "there are holds, schedules or shared pins, but the feature 'retention' is off"});
  else if (missing & meta::kFeatureVolumeChanges)
    out.push_back(
        {Code::kFeatureMissing, image.keys.super(),
         "a volume is read-only or rolled back, but the feature 'volume-changes' is off"});
  else if (missing & meta::kFeatureReplication)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a volume is replicated, but the feature 'replication' is off"});
  else if (missing & meta::kFeatureAdoption)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a removed snapshot has given up blocks, but the feature 'adoption' is off"});
  VolumeCheck(image, out).check();
}

}  // namespace etcfs::check
