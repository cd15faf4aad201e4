// FamilyAllocator: hands out unused family numbers, from blocks that it reserves in etcd. Each
// volume has blocks of its own.
#pragma once

#include <map>
#include <optional>

#include "fs/damage/damage.h"
#include "fs/store/guarded_writer.h"
#include "volume/catalog.h"

namespace etcfs::fs {

class FamilyAllocator {
 public:
  struct Deps {
    const meta::Keys& keys;
    const RecordReader& reader;
    const GuardedWriter& writer;
    Damage& damage;
  };
  explicit FamilyAllocator(const Deps& deps) : d_(deps) {}

  // Empty if refill() must run first.
  std::optional<Family> take(VolumeId volume = {}) {
    volume::FamilyRange& unused = unused_[volume];
    if (unused.first >= unused.end) return std::nullopt;
    return Family(unused.first.v++);
  }
  // Blocks until a number is available. kStale if the volume no longer exists.
  Result<void> refill(VolumeId volume = {});
  // Takes over numbers that are reserved for the volume already.
  void add(VolumeId volume, volume::FamilyRange unused) { unused_[volume] = unused; }

  struct Reserved {
    volume::FamilyRange range;
    Revision revision;
  };
  // Reserves whole blocks of at least `count` numbers. `extend` adds to the transaction of each
  // attempt, and may block. An unknown outcome wastes a block but never reuses one. Blocks.
  using Extend = std::function<Result<void>(volume::FamilyRange, meta::Txn&)>;
  Result<Reserved> reserve(std::uint64_t count, const Extend& extend) const;

 private:
  const Deps d_;
  std::map<VolumeId, volume::FamilyRange> unused_;
  std::map<VolumeId, std::uint64_t> used_;  // how many numbers refill() has reserved
  rt::Mutex refilling_;
};

}  // namespace etcfs::fs
