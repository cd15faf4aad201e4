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
  std::uint64_t etcd_quota() const {
    return d_.etcd ? d_.etcd->quota_bytes() : cluster::EtcdCareOptions().quota_bytes;
  }
  bool full_of_records() const;           // history only slows writes down
  double etcd_fill() const;               // the part of the quota that live records take
  std::uint64_t writeback_bytes() const;  // that dirty data may need in etcd
  // Blocks until etcd has room for work outside the commit stream, or fails with kMetadataFull.
  Result<void> pace(meta::Work work) const;
  bool paces_deletion() const;
  bool stops_deletion() const;  // until a compaction, and not just until the next sample
  std::uint64_t room() const;   // in bytes, for new records after a compaction
  // kMetadataFull unless so many bytes of new records fit. May block for a compaction.
  Result<void> require_room(std::uint64_t bytes) const;
  // kNotSupported unless the filesystem has this bit of meta/schema/features.h. Blocks.
  Result<void> require_feature(std::uint64_t feature);
  // As of the mount or the last require_feature(), so it may miss an upgrade.
  std::uint64_t known_features() const { return features_; }

 private:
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
