// InodeState: what this node knows of one inode, under the files lock of its family (directories:
// the names lock). rec() is the record as the last Transaction left it, except for what the data
// path has staged through FileRecord. Its size never runs ahead of published extents (I4).
#pragma once

#include <cstdint>
#include <memory>
#include <optional>

#include "base/assert.h"
#include "base/ids.h"
#include "base/units.h"
#include "fs/cache/kernel_marks.h"
#include "meta/schema/records.h"
#include "meta/schema/usage.h"

namespace etcfs::fs {

struct FileData;  // fs/file: dirty blocks, write-back state; absent while there is none

// The fields of an inode record that accounting depends on.
struct InodeSummary {
  std::uint32_t mode = 0, uid = 0, gid = 0, nlink = 0;
  std::uint64_t size = 0;
  VolumeId volume;
  std::int64_t metadata = 0;  // without the extents

  static InodeSummary of(const meta::Inode& r) {
    return {r.mode, r.uid, r.gid, r.nlink, r.size, r.volume, meta::inode_metadata(r)};
  }
  friend bool operator==(const InodeSummary&, const InodeSummary&) = default;
};

// The operations that use the inode across a blocking call. See Pin.
class InodePins {
 public:
  bool any() const { return all_ > 0; }
  bool any_writer() const { return writers_ > 0; }

 private:
  friend class MetadataCache;
  std::uint32_t all_ = 0, writers_ = 0;
};

class InodeState {
 public:
  enum class Origin : std::uint8_t {
    kCreated,   // by this node; a Transaction has yet to store it
    kLoaded,    // from etcd
    kDetached,  // a copy for replies, which no lock covers; it is gone from the start
  };
  InodeState(Ino number, meta::Inode record, Origin origin);
  ~InodeState();

  const meta::Inode& rec() const { return record_; }
  const std::optional<InodeSummary>& stored() const { return stored_; }
  std::uint64_t size() const { return size_; }  // includes data that is not published yet
  StepNo stored_by() const { return stored_by_; }  // the last step of this process with the record
  bool has_unstored_times() const { return unstored_times_; }
  bool loaded() const { return origin_ == Origin::kLoaded; }
  // Deleted, or no longer covered by this node's lock: operations start again.
  bool gone() const { return gone_; }
  void mark_gone() { gone_ = true; }
  // An inode that is gone changes in memory only.
  meta::Inode& detached_record() {
    ETCFS_ASSERT(gone_);
    return record_;
  }
  void note_used() { used_ = rt::now(); }
  Time last_used() const { return used_; }
  bool used_within(Nanos time) const { return used_ + time > rt::now(); }

  bool is_dir() const { return (record_.mode & 0170000) == 0040000; }
  bool is_volume_root() const { return ino == Ino(record_.volume, 0); }
  bool is_regular() const { return (record_.mode & 0170000) == 0100000; }

  const Ino ino;
  InodePins pins;
  InodeMarks kernel;
  std::unique_ptr<FileData> data;

 private:
  friend class Transaction;
  friend class FileRecord;
  friend class Directory;  // repairs a damaged limit of its cookies

  meta::Inode record_;
  std::optional<InodeSummary> stored_;  // as loaded or last stored; empty if there is no record
  std::uint64_t size_;
  StepNo stored_by_;
  Time used_{};
  const Origin origin_;
  bool gone_, unstored_times_ = false;
};
using InodeRef = std::shared_ptr<InodeState>;

}  // namespace etcfs::fs
