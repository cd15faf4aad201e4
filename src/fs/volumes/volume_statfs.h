// VolumeStatFs: makes statfs(2) inside a volume show its limits. Like statfs itself, it waits only
// briefly for etcd, and otherwise uses the last known figures.
#pragma once

#include <algorithm>
#include <map>

#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/quota/quota_escrow.h"
#include "fs/types.h"

namespace etcfs::fs {

class VolumeStatFs {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const LeaseMonitor& lease;
    const MetadataCache& cache;
    const QuotaEscrow& escrow;
  };
  explicit VolumeStatFs(const Deps& deps) : d_(deps) {}

  // `stat` has the figures of the whole filesystem. Blocks.
  StatFs narrow(StatFs stat, Ino ino) {
    const Time deadline = rt::now() + kTimeout;
    const VolumeId volume = volume_of(ino, deadline);
    if (volume == VolumeId{}) return stat;
    if (known_.size() > kMaxKnown) known_.clear();
    if (d_.lease.serving())
      if (const auto usage = d_.escrow.usage(volume, deadline)) known_[volume] = *usage;
    const auto [used, limit] = known_[volume];
    const auto left = [](std::int64_t total, std::int64_t taken) {
      return static_cast<std::uint64_t>(std::clamp<std::int64_t>(total - taken, 0, total));
    };
    if (limit.blocks != 0) {
      stat.blocks = static_cast<std::uint64_t>(limit.blocks);
      stat.free_blocks = left(limit.blocks, used.blocks);
      stat.available_blocks = std::min(stat.available_blocks, stat.free_blocks);
    }
    if (limit.inodes != 0) {
      stat.files = static_cast<std::uint64_t>(limit.inodes);
      stat.free_files = left(limit.inodes, used.inodes);
    }
    return stat;
  }

 private:
  static constexpr Nanos kTimeout = 1s;
  static constexpr std::size_t kMaxKnown = 100'000;

  VolumeId volume_of(Ino ino, Time deadline) const {
    if (known_.contains(ino.family())) return ino.family();
    if (const InodeRef inode = d_.cache.find_locked(ino)) return inode->rec.volume;
    if (!d_.lease.serving()) return {};
    const auto stored = d_.kv.range({.key = d_.keys.inode(ino)}, {}, deadline);
    if (!stored || stored->kvs.empty()) return {};
    return meta::decode_inode(stored->kvs[0].value).value_or({}).volume;
  }

  const Deps d_;
  std::map<VolumeId, QuotaEscrow::Usage> known_;
};

}  // namespace etcfs::fs
