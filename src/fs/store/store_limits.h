// StoreLimits: whether a new record may be stored, given etcd's free space and the feature bits.
#pragma once

#include <cstdint>

#include "cluster/etcd_care.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::fs {

class StoreLimits {
 public:
  struct Deps {
    const meta::Keys& keys;
    cluster::EtcdCare* etcd;  // may be null
    const RecordReader& reader;
    std::uint64_t features;
  };
  explicit StoreLimits(const Deps& deps) : d_(deps) {}

  // If true, operations that add records fail with kMetadataFull.
  bool full() const { return d_.etcd && d_.etcd->full(); }
  std::uint64_t available_bytes() const {
    return d_.etcd ? d_.etcd->available_bytes() : UINT64_MAX;
  }
  std::uint64_t etcd_quota() const {
    return d_.etcd ? d_.etcd->quota_bytes() : cluster::EtcdCareOptions().quota_bytes;
  }
  // Blocks while a running compaction may still change full().
  void settle() const {
    if (d_.etcd) d_.etcd->settle();
  }
  // A deletion adds to etcd's history. These block while that must be compacted first. Deletions
  // that a user waits for pause only when etcd is full; those of a job pause before it is.
  Result<void> pace_deletion() const { return pace(1, cluster::EtcdCare::Deleter::kUser); }
  Result<void> pace_background_deletion(std::uint64_t records) const {
    return pace(records, cluster::EtcdCare::Deleter::kJob);
  }
  bool paces_deletion() const { return d_.etcd && d_.etcd->paces_deletion(); }
  // kNotSupported unless the filesystem has this bit of meta/schema/features.h. Blocks.
  Result<void> require_feature(std::uint64_t feature);
  // As of the mount or the last require_feature(), so it may miss an upgrade.
  std::uint64_t known_features() const { return features_; }

 private:
  Result<void> pace(std::uint64_t records, cluster::EtcdCare::Deleter deleter) const {
    while (d_.etcd && !d_.etcd->admit_deletion(records, deleter)) {
      ETCFS_CHECK(d_.reader.may_wait());
      rt::sleep_for(50ms);
    }
    return {};
  }

  const Deps d_;
  std::uint64_t features_ = d_.features;
};

// Every node honours the records of a feature that it supports. Only their creation needs the bit,
// so a node learns of an upgrade here.
inline Result<void> StoreLimits::require_feature(std::uint64_t feature) {
  if (features_ & feature) return {};
  ETCFS_TRY(const auto reply, d_.reader.range({.key = d_.keys.super()}));
  if (reply.kvs.empty()) return Reason::kCorrupt;
  ETCFS_TRY(const meta::Super super, meta::decode_super(reply.kvs[0].value));
  features_ |= super.incompatible_features;
  if (features_ & feature) return {};
  return Reason::kNotSupported;
}

}  // namespace etcfs::fs
