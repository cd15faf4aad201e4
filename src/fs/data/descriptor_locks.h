// DescriptorLocks: releases the advisory locks of closed descriptors.
//
// The owner id of a flock or OFD lock is derived from the address of the kernel's open file.
// RELEASE is asynchronous, so a new descriptor can lock under the same id before or during the
// RELEASE of the old one. That RELEASE must not remove the new locks.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>

#include "fs/advisory/advisory.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class DescriptorLocks {
 public:
  DescriptorLocks(OpenFileTable& opens, Advisory& advisory) : opens_(opens), advisory_(advisory) {}

  // All block.
  Result<void> lock(const Caller& caller, Ino ino, Handle handle, const LockRequest& request,
                    bool wait);
  void flush(Ino ino, Handle handle, std::uint64_t owner);
  void release(Ino ino, Handle handle, std::uint64_t flock_owner);

 private:
  struct Owner {
    Ino ino;
    std::uint64_t id = 0;
    friend auto operator<=>(const Owner&, const Owner&) = default;
  };
  // What the owner held through `handle` when it first used another one, less its later grants.
  struct Earlier {
    Handle handle = 0;
    AdvisoryLocks locks;
  };

  void release_other_handles(const Owner& owner, Handle handle);
  // Returns nothing if the request has left the queue for the RELEASE of the earlier handle.
  std::optional<Result<void>> lock_unless_released(Caller caller, const Owner& owner,
                                                   const LockRequest& request, bool wait);
  void register_owner(const Owner& owner, Handle handle);
  void note_grant(const Owner& owner, const LockRequest& request);
  bool has_earlier(const Owner& owner, Handle handle) const;
  AdvisoryLocks take_earlier(const Owner& owner, Handle handle);
  void release_owner(const Owner& owner, Handle handle);
  void await_release(const Owner& owner);

  OpenFileTable& opens_;
  Advisory& advisory_;
  std::map<Owner, Earlier> earlier_;
  std::multiset<Owner> requests_;     // in progress, of owners with earlier locks
  std::map<Owner, Handle> releases_;  // in progress
  rt::Condition call_ended_;
};

}  // namespace etcfs::fs
