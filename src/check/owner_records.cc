#include "check/owner_records.h"

#include <spdlog/fmt/fmt.h>

#include "check/check.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"

namespace etcfs::check {
namespace {

using OwnerKeyKind = meta::QuotaKey::Kind;

Result<void> decode_owner_record(OwnerRecords& records, const std::string& text,
                                 const meta::QuotaKey& key, const std::string& value) {
  if (key.kind == OwnerKeyKind::kMark) {
    ETCFS_TRY(const meta::OwnerMark mark, meta::decode_owner_mark(value));
    records.counted = mark.counted;
    records.metadata = mark.metadata;
  } else if (key.kind == OwnerKeyKind::kLimit) {
    ETCFS_TRY(const meta::Amount limit, meta::decode_owner_limit(value));
    records.limits[*key.id.owner] = limit;
  } else {
    if (key.kind == OwnerKeyKind::kAllowance) ETCFS_CHECK(meta::decode_allowance(value));
    ETCFS_TRY(const meta::Amount amount, meta::decode_amount(value));
    records.shares[text] = {key, amount};
  }
  return {};
}

// The volumes whose sums cannot be compared, because a record that they depend on is unreadable.
std::set<VolumeId> uncountable_volumes(const Image& image) {
  const meta::QuotaKeys keys(image.keys);
  std::set<VolumeId> volumes;
  for (const std::string& key : image.broken) {
    const auto chunk = image.keys.parse_extents(key);
    if (const auto ino = chunk ? chunk->ino : image.keys.parse_inode(key))
      volumes.insert(image.volume_records.owner_of(ino->family()));
    else if (const auto quota = keys.parse(key))
      volumes.insert(quota->id.volume);
  }
  return volumes;
}

std::map<VolumeId, volume::OwnerTally> tally_owners(const Image& image) {
  std::map<VolumeId, volume::OwnerTally> tallies;
  if (image.owner_records.empty()) return tallies;
  for (const auto& [ino, inode] : image.inodes) {
    if (!image.owner_records.contains(inode.volume)) continue;
    volume::OwnerTally& tally = tallies[inode.volume];
    tally.add(inode, image.inodes.xattr_usage(ino).all - meta::xattr_usage(inode));
    if (const auto chunks = image.external.find(ino); chunks != image.external.end())
      for (const auto& [start, extents] : chunks->second) tally.add_extents(inode, extents);
  }
  return tallies;
}

}  // namespace

volume::OwnerAmounts OwnerRecords::usage() const {
  volume::OwnerAmounts sums;
  for (const auto& [text, share] : shares)
    if (share.key.kind != OwnerKeyKind::kAllowance)
      sums[*share.key.id.owner] = sums[*share.key.id.owner] + share.amount;
  return sums;
}

std::string_view OwnerRecords::mark_problem(const meta::Job* job) const {
  if (!counted && !limits.empty()) return "the volume has limits of owners, but no mark";
  if (!counted && !shares.empty() && job == nullptr)
    return "the volume has the usage of owners, but no mark";
  if (counted && limits.empty()) return "the volume has a mark, but no limit of an owner";
  if (counted == false && job == nullptr) return "no job counts the volume's owners";
  if (counted && job != nullptr && job->owners != meta::OwnerMark{.metadata = metadata}.counting())
    return "the volume has a mark, but its job does not start the counting";
  return {};
}

bool add_owner_record(Image& image, const std::string& key, const std::string& value) {
  const std::optional<meta::QuotaKey> parsed = meta::QuotaKeys(image.keys).parse(key);
  if (!parsed || (!parsed->id.owner && parsed->kind != OwnerKeyKind::kMark)) return false;
  if (parsed->kind == OwnerKeyKind::kRecall) {
    if (!value.empty()) image.add_undecodable(key, value);
    return true;
  }
  image.features_used |= meta::kFeatureVolumes | meta::kFeatureOwnerQuota;
  if (!decode_owner_record(image.owner_records[parsed->id.volume], key, *parsed, value))
    image.add_undecodable(key, value);
  if (image.owner_records[parsed->id.volume].metadata)
    image.features_used |= meta::kFeatureOwnerMetadata;
  return true;
}

std::optional<Finding> owner_usage_finding(const meta::QuotaKeys& keys, VolumeId id,
                                           volume::OwnerAmounts stored,
                                           volume::OwnerAmounts counted) {
  const std::vector<meta::Owner> wrong = volume::differing_owners(stored, counted);
  if (wrong.empty()) return std::nullopt;
  const meta::Owner first = wrong.front();
  const meta::Amount have = stored[first], want = counted[first];
  if (have.blocks == want.blocks && have.inodes == want.inodes)
    return Finding{Code::kOwnerUsage, keys.mark(id),
                   fmt::format("the usage of {} is {} bytes of metadata, its files have {}",
                               meta::owner_text(first), have.metadata, want.metadata)};
  return Finding{
      Code::kOwnerUsage, keys.mark(id),
      fmt::format("the usage of {} is {} blocks and {} inodes, its files have {} and {}{}",
                  meta::owner_text(first), have.blocks, have.inodes, want.blocks, want.inodes,
                  wrong.size() == 1 ? "" : fmt::format(" ({} owners differ)", wrong.size()))};
}

void check_owners(const Image& image, Findings& out) {
  if (image.owner_records.empty()) return;
  if (image.super && (image.super->incompatible_features & meta::kFeatureOwnerQuota) == 0)
    out.push_back({Code::kFeatureMissing, image.keys.super(),
                   "a volume has limits of owners, but the feature 'owner-quota' is off"});
  const meta::QuotaKeys keys(image.keys);
  const VolumeRecords& volumes = image.volume_records;
  const std::set<VolumeId> uncountable = uncountable_volumes(image);
  std::map<VolumeId, volume::OwnerTally> tallies = tally_owners(image);
  for (const auto& [id, records] : image.owner_records) {
    if (volumes.loading.contains(id) || image.broken.contains(keys.anchor(id))) continue;
    if (!volumes.volumes.contains(id)) {
      out.push_back(
          {Code::kVolumeMissing, keys.mark(id), fmt::format("there is no volume {:010x}", id.v)});
      continue;
    }
    if (uncountable.contains(id)) continue;
    const std::string_view problem = records.mark_problem(volumes.job(meta::JobKind::kOwners, id));
    if (!problem.empty())
      out.push_back({Code::kOwnerMark, keys.mark(id), std::string(problem)});
    else if (records.counted == true)
      if (auto finding =
              owner_usage_finding(keys, id, records.usage(), tallies[id].sums(records.metadata)))
        out.push_back(std::move(*finding));
  }
}

}  // namespace etcfs::check
