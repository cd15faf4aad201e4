#include "fs/quota/quota_state.h"

#include <algorithm>

namespace etcfs::fs {

Result<void> QuotaState::set_volume(const meta::KeyValue& stored) {
  ETCFS_TRY(const meta::Volume record, meta::decode_volume(stored.value));
  limit = record.limit;
  overwrite = record.overwrite.value_or(overwrite);
  cluster_blocks = std::max(record.cluster_blocks, 1U);
  return {};
}

Result<void> QuotaState::set_owner(const meta::KeyValue& mark,
                                   const std::vector<meta::KeyValue>& limits) {
  ETCFS_TRY(const meta::OwnerMark state, meta::decode_owner_mark(mark.value));
  complete = state.counted;
  if (!complete || limits.empty()) return {};
  ETCFS_TRY(limit, meta::decode_owner_limit(limits[0].value));
  if (state.metadata) limit.metadata = meta::owner_metadata_limit(limit);
  return {};
}

Result<void> QuotaState::add(const meta::QuotaKey& key, const meta::KeyValue& stored,
                             meta::Overwrite default_mode) {
  if (key.kind == meta::QuotaKey::Kind::kFoldedUsage) {
    ETCFS_TRY(folded, meta::decode_amount(stored.value));
    folded_modified = stored.mod_revision;
    return {};
  }
  Share& share = shares[{key.node, key.epoch}];
  share.first_seen = std::min(share.first_seen, stored.create_revision);
  if (key.kind == meta::QuotaKey::Kind::kUsage) {
    ETCFS_TRY(share.usage, meta::decode_amount(stored.value));
    return {};
  }
  ETCFS_TRY(const meta::Allowance allowance, meta::decode_allowance(stored.value));
  share.allowance = allowance.ceiling;
  share.loosened = allowance.loosened;
  share.allowance_modified = stored.mod_revision;
  share.overwrite = allowance.overwrite.value_or(default_mode);
  return {};
}

std::int64_t QuotaState::left_for(const std::pair<NodeName, Epoch>& one,
                                  meta::Resource part) const {
  std::int64_t left = limit.*part - folded.*part;
  for (const auto& [holder, share] : shares) {
    if (holder == one) continue;
    left -= share.ended ? share.usage.*part : std::max(share.usage.*part, share.allowance.*part);
  }
  return left;
}

std::int64_t QuotaState::mapped_ceiling(const std::pair<NodeName, Epoch>& one,
                                        std::int64_t own) const {
  if (limit.metadata == 0) return own + kMappedCredit;
  std::int64_t ceiling = 2 * limit.metadata + kMappedCredit - folded.metadata;
  for (const auto& [holder, share] : shares)
    if (holder != one) ceiling -= share.usage.metadata;
  return std::min(ceiling, own + kMappedCredit);
}

}  // namespace etcfs::fs
