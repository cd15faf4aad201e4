// FileHost: what the data path needs from the layers above it. Components implements it.
#pragma once

#include <span>
#include <string>

#include "base/result.h"
#include "fs/cache/inode_state.h"
#include "fs/quota/quota_ledger.h"
#include "rt/rt.h"

namespace etcfs::fs {

class FileHost {
 public:
  virtual ~FileHost() = default;

  virtual Time lease_end() const = 0;  // until then, no other node can have fenced this one
  bool lease_expired() const { return rt::now() >= lease_end(); }
  virtual bool is_open(Ino ino) const = 0;        // on this node
  virtual bool metadata_is_full() const = 0;      // then no write may need another record
  virtual double etcd_fill() const { return 0; }  // the part of the quota that live records take
  virtual std::uint64_t etcd_writeback_bytes() const { return UINT64_MAX; }  // for all dirty data
  // Fails once the volume is becoming read-only, which waits for the writes in progress.
  virtual Result<void> may_change(VolumeId) const { return {}; }
  // Keeps the file's lock on this node during background writeback. Fails while the lock is being
  // released; the release then flushes the file itself.
  virtual bool try_pin(InodeState& inode) = 0;
  virtual void unpin(InodeState& inode) = 0;
  virtual bool release_awaits_pins(Ino) const { return false; }  // of a writer
  virtual void report_damaged_extents(const std::string& key, Ino ino) = 0;
  virtual void report_damaged_data(Ino ino, const std::string& mismatch) = 0;

  // These block.
  virtual Result<void> mark_in_place(std::span<const Ino> files) = 0;  // before a write in place
  virtual Result<void> obtain_quota(const QuotaScope& scope, Amount more) = 0;  // see QuotaEscrow
  virtual bool may_overdraw(const QuotaScope&, Amount) { return false; }        // likewise
  virtual void learn_overwrite_mode(VolumeId) {}                                // likewise
  // Before ENOSPC in this volume. True if removed snapshots have given up blocks meanwhile.
  virtual bool make_room(VolumeId) { return false; }
};

}  // namespace etcfs::fs
