// The limits of users and groups stay. Their mark and their usage follow from them and the files.
#include <fmt/format.h>

#include "check/repair/draft.h"
#include "meta/schema/features.h"

namespace etcfs::repair {
namespace {

class OwnerPass {
 public:
  explicit OwnerPass(Draft& draft)
      : draft_(draft),
        image_(draft.image()),
        volumes_(draft.volume_records()),
        keys_(image_.keys) {}

  void run() {
    remove_undecodable();
    if (image_.owner_records.empty()) return;
    std::map<VolumeId, volume::OwnerTally> tallies;
    draft_.for_each_inode([&](Ino ino, const meta::Inode& inode) {
      if (image_.owner_records.contains(inode.volume))
        tallies[inode.volume].add(inode, draft_.omitted_metadata(ino, inode));
    });
    for (const auto& [id, records] : image_.owner_records) {
      if (volumes_.loading.contains(id)) continue;  // its job deletes the keys
      const bool exists = volumes_.volumes.contains(id);
      const bool metadata = records.counted ? records.metadata : counts_metadata();
      const volume::OwnerAmounts counted = tallies[id].sums(metadata);
      if (exists && is_sound(id, records, counted)) continue;
      volumes_.jobs.erase({meta::JobKind::kOwners, id});
      for (const auto& [key, share] : records.shares) erase(key);
      if (exists && !records.limits.empty())
        rebuild(id, counted, metadata);
      else
        remove(id, records);
    }
  }

 private:
  bool counts_metadata() const {
    return image_.super && (image_.super->incompatible_features & meta::kFeatureOwnerMetadata) != 0;
  }

  // A later put of the key replaces this, so all changes are in one stage.
  void erase(const std::string& key) { draft_.change(Stage::kVolumes, key, std::nullopt); }

  void remove_undecodable() {
    for (const std::string& text : image_.broken) {
      const auto key = keys_.parse(text);
      if (!key || (!key->id.owner && key->kind != meta::QuotaKey::Kind::kMark)) continue;
      erase(text);
      if (key->kind == meta::QuotaKey::Kind::kLimit)
        report("limit-lost", key->id.volume,
               "remove the undecodable limit of " + meta::owner_text(*key->id.owner));
      else
        draft_.report("removed", {}, "remove the undecodable record " + check::printable(text));
    }
  }

  // No node is mounted, so a key of an epoch that has not ended is wrong.
  bool is_sound(VolumeId id, const check::OwnerRecords& records,
                const volume::OwnerAmounts& counted) const {
    const auto has_ended = [this](const auto& item) {
      const meta::QuotaKey& key = item.second.key;
      const auto current = image_.epochs.find(key.node);
      return key.node.empty() || (current != image_.epochs.end() && key.epoch != Epoch{} &&
                                  key.epoch < current->second);
    };
    return records.mark_problem(volumes_.job(meta::JobKind::kOwners, id)).empty() &&
           std::ranges::all_of(records.shares, has_ended) &&
           (records.counted != true || volume::differing_owners(records.usage(), counted).empty());
  }

  void rebuild(VolumeId id, const volume::OwnerAmounts& counted, bool metadata) {
    for (const auto& [owner, amount] : counted)
      draft_.change(Stage::kVolumes, keys_.folded_usage({id, owner}), meta::encode(amount));
    draft_.change(Stage::kVolumes, keys_.mark(id), meta::encode(meta::OwnerMark{true, metadata}));
    report("rebuilt", id, fmt::format("recount the usage of {} users and groups", counted.size()));
  }

  void remove(VolumeId id, const check::OwnerRecords& records) {
    for (const auto& [owner, limit] : records.limits) erase(keys_.limit(id, owner));
    if (records.counted) erase(keys_.mark(id));
    report("removed", id, fmt::format("remove the keys of the owners in volume {:010x}", id.v));
  }

  void report(std::string_view code, VolumeId id, std::string message) {
    const Ino root(id, 0);
    draft_.report(code, draft_.type_of(root) == 0 ? "" : draft_.paths().of(root),
                  std::move(message));
  }

  Draft& draft_;
  const check::Image& image_;
  check::VolumeRecords& volumes_;
  const meta::QuotaKeys keys_;
};

}  // namespace

void plan_owners(Draft& draft) { OwnerPass(draft).run(); }

}  // namespace etcfs::repair
