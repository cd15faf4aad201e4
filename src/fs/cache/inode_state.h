// InodeState: what this node knows of one inode, under the files lock of its family (directories:
// the names lock). `rec` is the record as the last appended step left it in etcd, with one
// exception: times and, for regular files, nothing else may run ahead (attrs_dirty). The logical
// size of a regular file is `size`; rec.size never runs ahead of published extents (I4).
#pragma once

#include <cstdint>
#include <memory>
#include <optional>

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

struct InodeState {
  InodeState();
  ~InodeState();
  Ino ino;
  meta::Inode rec;
  // As loaded, or as the last Transaction left it. Empty if there is no record.
  std::optional<InodeSummary> stored;
  std::uint64_t size = 0;      // logical size: includes data that is not published yet
  bool attrs_dirty = false;    // times in rec not yet appended to the commit stream
  bool extents_loaded = true;  // false: rec.external_extents and x/ not read yet
  bool gone = false;           // deleted, or no longer covered by our lock: operations start again
  bool loaded = false;         // read from etcd, not created by this node
  InodeMarks kernel;
  std::uint32_t pins = 0;      // operations under way which use this object across a blocking call
  std::uint32_t writer_pins = 0;  // those of them that change something
  Time used{};                    // when an operation last had it in hand
  std::unique_ptr<FileData> data;

  bool is_dir() const { return (rec.mode & 0170000) == 0040000; }
  bool is_volume_root() const { return ino == Ino(rec.volume, 0); }
  bool is_regular() const { return (rec.mode & 0170000) == 0100000; }
};
using InodeRef = std::shared_ptr<InodeState>;

}  // namespace etcfs::fs
