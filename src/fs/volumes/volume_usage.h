// VolumeUsage: the volume of an inode, and that volume's usage and limits. It takes no lock, waits
// for etcd only until a deadline, and otherwise answers with the last known figures.
#pragma once

#include <map>

#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/quota/quota_escrow.h"

namespace etcfs::fs {

class VolumeUsage {
 public:
  static constexpr Nanos kTimeout = 1s;

  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const LeaseMonitor& lease;
    const MetadataCache& cache;
    const QuotaEscrow& escrow;
  };
  explicit VolumeUsage(const Deps& deps) : d_(deps) {}

  // Empty if it is not known.
  std::optional<VolumeId> volume_of(Ino ino, Time deadline) const {
    if (known_.contains(ino.family())) return ino.family();
    if (const InodeRef inode = d_.cache.find_locked(ino)) return inode->rec().volume;
    if (!d_.lease.serving()) return std::nullopt;
    const auto stored = d_.kv.range({.key = d_.keys.inode(ino)}, {}, deadline);
    if (!stored || stored->kvs.empty()) return std::nullopt;
    return meta::decode_inode(stored->kvs[0].value).value_or({}).volume;
  }

  // The number that a lineage has now. Empty if it is not known.
  std::optional<VolumeId> current_number(VolumeId lineage, Time deadline) const {
    if (!d_.lease.serving()) return std::nullopt;
    const auto stored =
        d_.kv.range({.key = meta::VolumeKeys(d_.keys).lineage(lineage)}, {}, deadline);
    if (!stored) return std::nullopt;
    if (stored->kvs.empty()) return lineage;
    return VolumeId{meta::decode_number(stored->kvs[0].value).value_or(lineage.v)};
  }

  QuotaEscrow::Usage of(VolumeId volume, Time deadline) {
    if (volume == VolumeId{}) return {};
    if (known_.size() > kMaxKnown) known_.clear();
    if (d_.lease.serving())
      if (const auto usage = d_.escrow.usage(volume, deadline)) known_[volume] = *usage;
    return known_[volume];
  }

 private:
  static constexpr std::size_t kMaxKnown = 100'000;

  const Deps d_;
  std::map<VolumeId, QuotaEscrow::Usage> known_;
};

}  // namespace etcfs::fs
