// KernelAttributes knows whether the kernel has an inode's current mode, owner and size.
//
// The kernel discards the attributes of a reply that an invalidation or a local write has overtaken
// (fuse_change_attributes). It then checks the permissions against its old ones, and does not ask
// again (fuse_permission). A GETATTR that brings new ones therefore waits until the kernel has
// them. The size of an open file is the business of SizeRefresher.
#pragma once

#include <cstdint>
#include <unordered_map>

#include "fs/kernel/kernel_cache.h"
#include "fs/open/open_file_table.h"
#include "rt/rt.h"

namespace etcfs::fs {

class KernelAttributes {
 public:
  KernelAttributes(KernelCache& kernel, const OpenFileTable& opens)
      : kernel_(kernel), opens_(opens) {}

  // The kernel may discard this reply, unless it is the first one for the inode.
  void note_told(const Attr& attributes) {
    Known& known = known_.try_emplace(attributes.ino, Known{of(attributes), false}).first->second;
    if (known.permissions != of(attributes)) known.permissions = {};
  }
  void note_applied(const Attr& attributes) { known_[attributes.ino].permissions = of(attributes); }
  void note_unknown(Ino ino) { known_[ino] = {}; }
  void forget(Ino ino) { known_.erase(ino); }

  // If the kernel has the inode from before its lock arrived, another node may have resized it.
  void note_loaded(Ino ino) { set_size_is_older(ino, true); }
  void note_size_checked(Ino ino) { set_size_is_older(ino, false); }  // by a write
  bool size_is_older_than_lock(Ino ino) const {
    const auto known = known_.find(ino);
    return known == known_.end() || known->second.size_is_older;  // from an earlier process
  }

  // `current` has the members mode, uid and gid.
  template <class Record>
  bool has_permissions(Ino ino, const Record& current) const {
    const auto known = known_.find(ino);
    return known == known_.end() || known->second.permissions == of(current);
  }
  // Without the lock, nothing is invalidated. Only a local write can overtake a reply then.
  template <class Record>
  bool need_lock(Ino ino, const Record& current) const {
    return !has_permissions(ino, current) && opens_.has_writers(ino);
  }
  // The node keeps the inode's lock meanwhile. Blocks briefly, and tries only once.
  template <class Record>
  void refresh_permissions(Ino ino, const Record& current) {
    const Permissions taught = of(current);
    kernel_.teach_permissions(ino, rt::now() + kTimeout);
    if (const auto known = known_.find(ino); known != known_.end())
      known->second.permissions = taught;
  }

 private:
  struct Permissions {
    std::uint32_t mode = 0, uid = 0, gid = 0;  // no mode: unknown
    friend bool operator==(const Permissions&, const Permissions&) = default;
  };
  struct Known {
    Permissions permissions;
    bool size_is_older = true;
  };
  static constexpr Nanos kTimeout = 1s;

  void set_size_is_older(Ino ino, bool older) {
    if (const auto known = known_.find(ino); known != known_.end())
      known->second.size_is_older = older;
  }

  template <class Record>
  static Permissions of(const Record& record) {
    return {record.mode, record.uid, record.gid};
  }

  KernelCache& kernel_;
  const OpenFileTable& opens_;
  std::unordered_map<Ino, Known> known_;
};

}  // namespace etcfs::fs
