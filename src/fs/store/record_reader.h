// RecordReader: reads from etcd for operations that cannot continue without the result.
#pragma once

#include "fs/lifecycle/lifecycle.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/patient_range.h"
#include "rt/cancel.h"
#include "volume/catalog.h"

namespace etcfs::fs {

class RecordReader {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::CommitStream& stream;
    const Lifecycle& lifecycle;
  };
  explicit RecordReader(const Deps& deps) : d_(deps) {}

  // Blocks and retries while etcd is unreachable. kFenced, kShutdown, kInterrupted.
  Result<meta::RangeReply> range(const meta::RangeOp& op, Revision at = {}) const;
  // The error with which a wait for etcd must end now, if any.
  Result<void> may_wait() const;
  // Whether the family belongs to a volume that is being loaded. No node may lock it, because its
  // records are still changing. Blocks.
  Result<bool> is_loading(const meta::Keys& keys, Family family) const;

 private:
  const Deps d_;
};

inline Result<meta::RangeReply> RecordReader::range(const meta::RangeOp& op, Revision at) const {
  return meta::patient_range(d_.kv, op, at, [this] { return may_wait(); });
}

inline Result<bool> RecordReader::is_loading(const meta::Keys& keys, Family family) const {
  const volume::Catalog catalog(d_.kv, keys, [this] { return may_wait(); });
  ETCFS_TRY(const auto loading, catalog.loading_families());
  return volume::contains(loading, family);
}

inline Result<void> RecordReader::may_wait() const {
  if (d_.stream.fenced()) return Reason::kFenced;
  if (d_.lifecycle.closed()) return Reason::kShutdown;
  if (rt::cancelled()) return Reason::kInterrupted;
  return {};
}

}  // namespace etcfs::fs
