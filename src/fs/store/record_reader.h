// RecordReader: reads from etcd for operations that cannot continue without the result.
#pragma once

#include "fs/lifecycle/lifecycle.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/patient_range.h"
#include "rt/cancel.h"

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
  Result<meta::RangeReply> range(const meta::RangeOp& op) const;

 private:
  const Deps d_;
};

inline Result<meta::RangeReply> RecordReader::range(const meta::RangeOp& op) const {
  return meta::patient_range(d_.kv, op, Revision{}, [this]() -> Result<void> {
    if (d_.stream.fenced()) return Reason::kFenced;
    if (d_.lifecycle.closed()) return Reason::kShutdown;
    if (rt::cancelled()) return Reason::kInterrupted;
    return {};
  });
}

}  // namespace etcfs::fs
