// Volumes: which ones exist, which families they own, and their usage. plan_tree() connects their
// roots.
#include <fmt/format.h>

#include "check/repair/draft.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"

namespace etcfs::repair {
namespace {

using check::FamilyBlock;
using meta::JobKind;
using Kind = meta::VolumeKey::Kind;

bool has_ended(const check::Image& image, const NodeName& node, Epoch epoch) {
  const auto current = image.epochs.find(node);
  return current != image.epochs.end() && epoch != Epoch{} && epoch < current->second;
}

class FamilyPass {
 public:
  explicit FamilyPass(Draft& draft)
      : draft_(draft),
        image_(draft.image()),
        stored_(image_.volume_records),
        records_(draft.volume_records()),
        keys_(image_.keys) {}

  void run() {
    fix_job_owners();
    fix_load_jobs();
    find_volumes();
    fix_ranges(elect_owners());
    draft_.for_each_inode([this](Ino ino, meta::Inode& inode) { fix_inode(ino, inode); });
    fix_reclaim_jobs();
    fix_replaced();
    fix_lineages();
  }

 private:
  void report(std::string_view code, VolumeId id, std::string message) {
    const Ino root(id, 0);
    draft_.report(code, draft_.type_of(root) == 0 ? "" : draft_.paths().of(root),
                  std::move(message));
  }

  void fix_job_owners() {
    for (const auto& [name, job] : stored_.jobs) {
      if (has_ended(image_, job.owner, job.owner_epoch)) continue;
      draft_.put_job(name.first, name.second, job);
      draft_.report("corrected", {},
                    "let the next mount take over " + keys_.job(name.first, name.second));
    }
  }

  // A valid job stays. The next node that mounts takes it over and deletes the volume's keys.
  void fix_load_jobs() {
    for (const auto& [name, job] : stored_.jobs) {
      const auto [kind, id] = name;
      if (kind != JobKind::kLoad) continue;
      if (!records_.loading.contains(id)) {
        records_.jobs.erase(name);
        report("removed", id, "remove the invalid job " + keys_.job(kind, id));
      } else if (Family& end = records_.loading.at(id); end > draft_.first_new_family()) {
        end = draft_.first_new_family();
        records_.jobs.at(name).families = end.v - id.v;
        report("corrected", id, "limit the families of " + keys_.job(kind, id));
      }
    }
  }

  // For each number, the kinds of record that say that it is a volume.
  std::map<VolumeId, std::set<Kind>> witnesses() const {
    std::map<VolumeId, std::set<Kind>> kinds;
    for (const auto& [id, volume] : stored_.volumes) kinds[id].insert(Kind::kVolume);
    for (const auto& [first, block] : stored_.family_blocks)
      kinds[block.volume].insert(Kind::kFamilies);
    for (const auto& [id, list] : stored_.quotas) kinds[id].insert(Kind::kUsage);
    for (const auto& [name, job] : stored_.jobs)
      if (name.first == JobKind::kReclaim) kinds[name.second].insert(Kind::kJob);
    for (const std::string& text : image_.broken)
      if (const auto key = keys_.parse(text);
          key && (key->kind == Kind::kVolume || key->kind == Kind::kFamilies))
        kinds[key->volume].insert(key->kind);
    return kinds;
  }

  // One record alone makes no volume. The root directory counts twice, or against it.
  void find_volumes() {
    std::map<VolumeId, std::int64_t> evidence;
    for (const auto& [ino, inode] : image_.inodes) evidence[inode.volume] = 1;
    for (const auto& [id, kinds] : witnesses()) evidence[id] += std::ssize(kinds);
    for (auto [id, weight] : evidence) {
      const auto root = image_.inodes.find(Ino(id, 0));
      if (root) weight += root->volume == id ? 1 : -1;
      if (weight < 2 || id <= kRootFamily || !draft_.is_reserved(id) || records_.is_loading(id)) {
        drop_volume(id);
      } else if (!records_.volumes.contains(id)) {
        records_.volumes[id] = {.name = fmt::format("#{}", Ino(id, 0).v),
                                .created = root ? root->btime.sec : 0};
        if (image_.super->incompatible_features & meta::kFeatureMetadataQuota)
          records_.volumes[id].metadata_limit = meta::MetadataLimit::kAutomatic;
        report("limit-lost", id,
               "rebuild the volume's record, without its limits, label and overwrite mode");
      }
    }
  }

  void drop_volume(VolumeId id) {
    const std::size_t dropped = records_.volumes.erase(id) + records_.quotas.erase(id) +
                                records_.jobs.erase({JobKind::kReclaim, id}) +
                                std::erase_if(records_.family_blocks, [id](const auto& b) {
                                  return b.second.volume == id;
                                });
    if (dropped > 0)
      report("removed", id, fmt::format("remove the keys of the missing volume {:010x}", id.v));
  }

  // Decides the volume of each family that has inodes. Its range and each of its inodes have two
  // votes, and each entry that names such an inode has one.
  std::map<Family, VolumeId> elect_owners() {
    std::map<Family, std::map<VolumeId, std::uint64_t>> votes;
    const auto vote = [&](Family family, VolumeId id, std::uint64_t weight) {
      auto& tally = votes[family];
      if (id == VolumeId{} || (id <= family && records_.volumes.contains(id))) tally[id] += weight;
    };
    draft_.for_each_inode([&](Ino ino, const meta::Inode& inode) {
      const bool is_stored = image_.inodes.contains(ino);
      const VolumeId owner = stored_.owner_of(ino.family());
      if (!votes.contains(ino.family()))
        vote(ino.family(), owner, is_stored || owner != VolumeId{} ? 2 : 0);
      if (is_stored) vote(ino.family(), inode.volume, 2);
    });
    for (const auto& [directory, list] : image_.entries)
      if (const auto inode = image_.inodes.find(directory))
        for (const check::Entry& entry : list)
          if (const Family family = entry.dirent.ino.family(); votes.contains(family))
            vote(family, inode->volume, 1);
    std::map<Family, VolumeId> owners;
    for (const auto& [family, tally] : votes) {
      VolumeId& owner = owners[family];
      std::uint64_t most = 0;
      for (const auto& [id, weight] : tally)
        if (weight >= most) std::tie(owner, most) = std::pair(id, weight);
    }
    for (const auto& [id, volume] : records_.volumes) owners[id] = id;
    return owners;
  }

  // Whether no other range and no loading volume has one of these families.
  bool is_unclaimed(Family first, Family end) const {
    const auto block = records_.family_blocks.lower_bound(first);
    const auto loading = records_.loading.lower_bound(first);
    return records_.owner_of(first) == VolumeId{} && !records_.is_loading(first) &&
           (block == records_.family_blocks.end() || block->first >= end) &&
           (loading == records_.loading.end() || loading->first >= end);
  }

  void fix_ranges(const std::map<Family, VolumeId>& owners) {
    std::set<VolumeId> changed;
    for (const auto& stored : std::exchange(records_.family_blocks, {})) {
      const Family first = stored.first;
      const FamilyBlock block = stored.second;
      if (first >= block.volume && block.end <= draft_.first_new_family() &&
          is_unclaimed(first, block.end) &&
          std::all_of(owners.lower_bound(first), owners.lower_bound(block.end),
                      [&block](const auto& owner) { return owner.second == block.volume; }))
        records_.family_blocks.insert(stored);
      else
        changed.insert(block.volume);
    }
    FamilyBlock* run = nullptr;  // the new range of the previous family
    for (const auto& [family, id] : owners) {
      const Family end{family.v + 1};
      if (records_.owner_of(family) == id) {
        run = nullptr;
      } else if (run != nullptr && run->volume == id && is_unclaimed(run->end, end)) {
        run->end = end;
      } else {
        run = &records_.family_blocks.insert({family, {id, end}})->second;
        changed.insert(id);
      }
    }
    for (const VolumeId id : changed) report("rebuilt", id, "rebuild the volume's family ranges");
  }

  void fix_spare(Family used) {
    const auto first = records_.range_with_spare(used);
    if (!first) return;
    FamilyBlock& block = records_.family_blocks.find(*first)->second;
    block.spare = 0;
    report("corrected", block.volume, "give up the spare numbers of a family range");
  }

  void fix_inode(Ino ino, meta::Inode& inode) {
    fix_spare(ino.family());
    fix_spare(inode.birth_family);
    const VolumeId owner = records_.owner_of(ino.family());
    if (std::exchange(inode.volume, owner) == owner) return;
    draft_.store(ino, inode);
    if (image_.inodes.contains(ino))  // a new inode has been reported
      draft_.report("corrected", draft_.paths().of(ino), "correct the inode's volume");
  }

  // A job must not delete a volume that has its name.
  void fix_reclaim_jobs() {
    for (const auto& [directory, list] : image_.entries)
      for (const check::Entry& entry : list) {
        if (!records_.is_reclaimed_root(entry.dirent.ino)) continue;
        const VolumeId id = entry.dirent.ino.family();
        const auto volume = stored_.volumes.find(id);
        if (volume != stored_.volumes.end() &&
            (volume->second.parent != directory || volume->second.name != entry.name))
          continue;
        records_.jobs.erase({JobKind::kReclaim, id});
        report("removed", id, "remove the job that would delete the volume");
      }
    for (const auto& [id, volume] : records_.volumes) {
      const check::Entry* const entry = image_.find_entry(volume.parent, volume.name);
      if (image_.broken.contains(keys_.job(JobKind::kReclaim, id)) &&
          (entry == nullptr || entry->dirent.ino != Ino(id, 0)))
        draft_.put_job(JobKind::kReclaim, id);
    }
  }

  // The state before a rollback is deleted if another volume has taken its place.
  void fix_replaced() {
    for (auto& [id, volume] : records_.volumes) {
      if (!volume.replaced || records_.job(JobKind::kReclaim, id) != nullptr) continue;
      const check::Entry* const entry = image_.find_entry(volume.parent, volume.name);
      const auto continues = [lineage = volume.lineage_of(id)](const auto& other) {
        return !other.second.replaced && other.second.lineage == lineage;
      };
      const Ino named = entry != nullptr ? entry->dirent.ino : Ino{};
      if (named != Ino(id, 0) &&
          (std::ranges::any_of(records_.volumes, continues) ||
           (named.is_directory() && records_.volumes.contains(named.family())))) {
        draft_.put_job(JobKind::kReclaim, id);
        report("corrected", id, "let the next mount delete the state before a rollback");
      } else {
        volume.replaced = false;
        report("corrected", id, "keep a volume that is marked as replaced");
      }
    }
  }

  // The records decide. Of several volumes with one lineage, the oldest keeps its snapshots.
  void fix_lineages() {
    for (const auto& [lineage, id] : std::exchange(records_.lineages, {}))
      if (records_.volumes.contains(id) && !stored_.volumes.contains(id))  // it has been rebuilt
        records_.volumes.at(id).lineage = lineage;
    std::set<VolumeId> taken;
    for (auto& [id, volume] : records_.volumes) {
      if (volume.replaced) continue;
      if (volume.lineage >= id || !taken.insert(volume.lineage_of(id)).second) {
        taken.insert(id);
        volume.lineage = {};
        report("corrected", id, "separate the volume from the snapshots before its last rollback");
      }
      if (volume.lineage != VolumeId{}) records_.lineages[volume.lineage] = id;
    }
    if (records_.lineages != stored_.lineages)
      draft_.report("rebuilt", {}, "rebuild the index of volumes that have been rolled back");
  }

  Draft& draft_;
  const check::Image& image_;
  const check::VolumeRecords& stored_;
  check::VolumeRecords& records_;
  const meta::VolumeKeys keys_;
};

// No node is mounted, so no allowance is in use, and a key of an epoch that has not ended is wrong.
bool has_usage(const check::Image& image, const std::vector<check::QuotaRecord>& list,
               const meta::Volume& volume, meta::Amount counted) {
  meta::Amount sum;
  for (const auto& [key, amount] : list) {
    if (key.kind != Kind::kAllowance) sum = sum + amount;
    if (!key.node.empty() && !has_ended(image, key.node, key.epoch)) return false;
  }
  return volume.usage_matches(sum, counted);
}

// Files of its own must not stay hidden. The received ones remain in `.snapshots`.
void fix_copy(Draft& draft, VolumeId id, meta::Volume& copy, meta::Amount usage) {
  const std::string path = draft.paths().of(Ino(id, 0));
  if (usage.inodes > 1) {
    copy.replica.copy_of = 0;
    draft.report("corrected", path, "turn a replica that has files of its own into a volume");
  } else if (!std::exchange(copy.read_only, true)) {
    draft.report("corrected", path, "make the replica read-only");
  }
}

}  // namespace

void plan_families(Draft& draft) {
  if (draft.has_volumes()) FamilyPass(draft).run();
}

void plan_usage(Draft& draft) {
  check::VolumeRecords& records = draft.volume_records();
  if (records.volumes.empty()) return;
  std::map<VolumeId, meta::Amount> counted;
  draft.for_each_inode([&](Ino ino, const meta::Inode& inode) {
    meta::Amount& sum = counted[inode.volume];
    meta::add_usage(sum, meta::inode_usage(inode) + meta::extent_usage(inode.extents));
    sum.metadata += draft.omitted_metadata(ino, inode);
  });
  draft.for_each_entry([&](Ino directory, std::string_view name) {
    counted[records.owner_of(directory.family())].metadata += meta::entry_usage(name);
  });
  for (auto& [id, volume] : records.volumes) {
    const meta::Amount usage = counted[id];
    if (volume.replica.copy_of != 0) fix_copy(draft, id, volume, usage);
    if (has_usage(draft.image(), records.quotas[id], volume, usage)) continue;
    records.quotas[id] = {{{.kind = Kind::kFoldedUsage, .volume = id}, usage}};
    draft.report("rebuilt", draft.paths().of(Ino(id, 0)),
                 fmt::format("set the volume's usage to {} blocks, {} inodes and {} bytes of "
                             "metadata",
                             usage.blocks, usage.inodes, usage.metadata));
  }
}

}  // namespace etcfs::repair
