// FamilyAllocator: hands out unused family numbers, from blocks that it reserves in etcd. Each
// volume has ranges of its own, and all nodes take their blocks from those.
#pragma once

#include <map>
#include <optional>

#include "fs/damage/damage.h"
#include "fs/damage/vital_records.h"
#include "fs/store/guarded_writer.h"
#include "fs/store/store_limits.h"
#include "volume/catalog.h"

namespace etcfs::fs {

class FamilyAllocator {
 public:
  struct Deps {
    const meta::Keys& keys;
    const RecordReader& reader;
    const GuardedWriter& writer;
    StoreLimits& limits;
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
  // The first number of a block. Each try_ function makes one attempt, and returns nothing after a
  // conflict or an unknown outcome.
  using Taken = Result<std::optional<Family>>;
  Taken try_take_block(VolumeId volume) const;
  Taken try_take_spare(const meta::KeyValue& stored, Family start,
                       meta::VolumeFamilies families) const;
  Taken try_add_range(VolumeId volume, std::uint64_t size) const;
  Result<std::optional<Reserved>> try_reserve(std::uint64_t count, const Extend& extend) const;
  Result<StoredCounter> load_counter() const;

  const Deps d_;
  std::map<VolumeId, volume::FamilyRange> unused_;
  rt::Mutex refilling_;
};

}  // namespace etcfs::fs
