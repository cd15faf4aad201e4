// FamilyAllocator: hands out unused family numbers, from blocks that it reserves in etcd.
#pragma once

#include <cstdint>
#include <mutex>
#include <optional>

#include "fs/damage/damage.h"
#include "fs/damage/vital_records.h"
#include "fs/store/record_reader.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/paged_range.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class FamilyAllocator {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    const RecordReader& reader;
    Damage& damage;
  };
  explicit FamilyAllocator(const Deps& deps) : d_(deps) {}

  // Empty if refill() must run first.
  std::optional<Family> take() {
    if (next_ >= end_) return std::nullopt;
    return Family(next_++);
  }
  // Blocks until a number is available. An unknown outcome wastes a block but never reuses one.
  Result<void> refill();

 private:
  const Deps d_;
  std::uint64_t next_ = 0, end_ = 0;
  rt::Mutex refilling_;
};

inline Result<void> FamilyAllocator::refill() {
  const std::lock_guard one_at_a_time(refilling_);
  while (next_ >= end_) {
    if (d_.stream.fenced()) return Reason::kFenced;
    const auto counter =
        read_family_counter([this](auto& op) { return d_.reader.range(op); }, d_.keys);
    if (!counter && counter.error() == Reason::kCorrupt)
      d_.damage.report(d_.keys.family_counter(), "missing or invalid counter", kRootIno);
    if (!counter) return counter.error();
    const Family next = counter->next;
    meta::Txn txn;
    txn.compares.push_back(d_.guard.compare());
    txn.compares.push_back({.target = meta::Compare::Target::kModRevision,
                            .key = d_.keys.family_counter(),
                            .number = counter->modified.v});
    txn.success.push_back(meta::PutOp{d_.keys.family_counter(), meta::encode_family_counter(Family(
                                                                    next.v + meta::kFamilyBlock))});
    auto outcome = d_.kv.txn(txn, rt::now() + 10s);
    if (outcome.done() && outcome.reply.succeeded) {
      next_ = next.v;
      end_ = next.v + meta::kFamilyBlock;
    } else if (!outcome.done()) {
      rt::sleep_for(50ms);
    }
  }
  return {};
}

}  // namespace etcfs::fs
