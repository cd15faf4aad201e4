// KernelPermissions knows whether the kernel has an inode's current mode and owner.
//
// The kernel discards the attributes of a reply that an invalidation or a local write has overtaken
// (fuse_change_attributes). It then checks the permissions against its old ones, and does not ask
// again (fuse_permission). A GETATTR that brings new ones therefore waits until the kernel has
// them.
#pragma once

#include <cstdint>
#include <unordered_map>

#include "fs/kernel/kernel_cache.h"
#include "fs/open/open_file_table.h"
#include "rt/rt.h"

namespace etcfs::fs {

class KernelPermissions {
 public:
  KernelPermissions(KernelCache& kernel, const OpenFileTable& opens)
      : kernel_(kernel), opens_(opens) {}

  // The kernel may discard this reply, unless it is the first one for the inode.
  void note_told(const Attr& attributes) {
    Permissions& known = known_.try_emplace(attributes.ino, of(attributes)).first->second;
    if (known != of(attributes)) known = {};
  }
  void note_applied(const Attr& attributes) { known_[attributes.ino] = of(attributes); }
  void note_unknown(Ino ino) { known_[ino] = {}; }
  void forget(Ino ino) { known_.erase(ino); }

  // `current` has the members mode, uid and gid.
  template <class Record>
  bool are_current(Ino ino, const Record& current) const {
    const auto known = known_.find(ino);
    return known == known_.end() || known->second == of(current);
  }
  // Without the lock, nothing is invalidated. Only a local write can overtake a reply then.
  template <class Record>
  bool need_lock(Ino ino, const Record& current) const {
    return !are_current(ino, current) && opens_.has_writers(ino);
  }
  // The node keeps the inode's lock meanwhile. Blocks briefly, and tries only once.
  template <class Record>
  void refresh(Ino ino, const Record& current) {
    const Permissions taught = of(current);
    kernel_.teach_permissions(ino, rt::now() + kTimeout);
    if (const auto known = known_.find(ino); known != known_.end()) known->second = taught;
  }

 private:
  struct Permissions {
    std::uint32_t mode = 0, uid = 0, gid = 0;  // no mode: unknown
    friend bool operator==(const Permissions&, const Permissions&) = default;
  };
  static constexpr Nanos kTimeout = 1s;

  template <class Record>
  static Permissions of(const Record& record) {
    return {record.mode, record.uid, record.gid};
  }

  KernelCache& kernel_;
  const OpenFileTable& opens_;
  std::unordered_map<Ino, Permissions> known_;
};

}  // namespace etcfs::fs
