// KernelCache: the seam to the kernel's caches of this mount. Real: fuse/kernel_cache
// (notifications from threads that read no requests); simulated: sim/fakes/sim_kernel_cache.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::fs {

class HostLocks;

class KernelCache {
 public:
  virtual ~KernelCache() = default;
  // Expires the entries (never invalidates: a mount point would be unmounted). Blocks until done or
  // until the deadline; false: some may not have been expired (the directory's kernel lock is held
  // by a parked request). Late completions do no harm.
  virtual bool expire_names(Ino directory, std::vector<std::string> names, Time deadline) = 0;
  virtual bool can_expire_names() const = 0;  // Linux 6.2 and later
  // The kernel discards a GETATTR reply that an invalidation has overtaken. Linux 5.16 and later.
  virtual bool orders_attributes() const = 0;
  // Drops attributes and the pages of [offset, offset + length); length 0 = to the end. Blocks: may
  // cause WRITE requests and wait for their answers. Also drops a directory's cached listing.
  virtual void invalidate(Ino ino, std::uint64_t offset, std::uint64_t length) = 0;
  // invalidate() of whole inodes, many at once.
  virtual void invalidate_all(std::vector<Ino> inodes) = 0;
  // Has the kernel write these files' dirty mapped pages back and keep them cached. Blocks until it
  // has, or until `give_up` returns true. False: the caller must invalidate them instead.
  virtual bool write_back(const std::vector<Ino>& /*files*/,
                          const std::function<bool()>& /*give_up*/) {
    return false;
  }
  virtual void invalidate_attributes(Ino ino) = 0;
  // Another node may now read this open file, or also write it. Breaks the conflicting leases
  // (F_SETLEASE) of local programs in the background. Does not block.
  virtual void break_leases(Ino /*file*/, bool /*writes*/) {}
  virtual HostLocks* host_locks() { return nullptr; }  // null: no programs run on this kernel
  // Has the kernel ask for the attributes of a file that is open here until it knows its size,
  // which is this one. They are answered by Filesystem::known_attributes(). Blocks until then, or
  // until the deadline; false: it may not know it.
  virtual bool teach_size(Ino ino, std::uint64_t size, Time deadline) = 0;
  // Raises the kernel's size to this one. The caller's request holds the kernel's inode lock.
  virtual void raise_size(Ino /*ino*/, std::uint64_t /*size*/) {}
  // Like teach_size(), for the mode and owner of any inode that the kernel has.
  virtual void teach_permissions(Ino /*ino*/, Time /*deadline*/) {}
  // Asks the kernel to forget idle inodes (FORGETs follow), where it can. Does not block; does
  // nothing while it is still at the ones before.
  virtual void prune(std::vector<Ino> inodes) = 0;
  // Whether the kernel has the inode, in use or only cached.
  virtual bool has_inode(Ino ino) = 0;
  // The file has lost its last link. The kernel may have its pages from an earlier process.
  virtual void expect_eviction(Ino /*file*/, std::uint64_t /*size*/) {}
  virtual bool can_evict() = 0;  // Linux 6.18 and later
  // Evicts those inodes that nothing uses, and returns the others in the given order. Blocks.
  virtual std::vector<Ino> evict(std::vector<Ino> inodes) = 0;
  // What this thread, whose LOOKUP is being answered, is doing. Nothing: it has not gone to sleep
  // yet, so that cannot be told; a moment later it can.
  enum class LookupStep {
    kNone,          // it is in no rename, as far as can be told
    kPath,          // in a rename, on the way to one of the two directories
    kRevalidation,  // asks whether a name that it knows is still the same; if not, it asks again
    kLookup,        // asks for one of the two names
    kUnknown,       // in a rename, at any of these three steps
    kInspection     // in no rename, but asks anew for the last name of a call like stat
  };
  virtual std::optional<LookupStep> lookup_step(std::int32_t pid) const = 0;
  // True only if this waiting thread is in a call that keeps no reference to the inode, like stat.
  virtual bool only_inspects(std::int32_t /*pid*/) const { return false; }
  // True only if this waiting thread has asked for attributes in order to check its permissions.
  virtual bool only_checks_permissions(std::int32_t /*pid*/) const { return false; }
  // The same, if the directory is the one on which its call acts, and not one on the way there.
  virtual bool checks_target_directory(std::int32_t /*pid*/) const { return false; }
  // The next four wait until the thread sleeps, which blocks.
  // Where the call that has sent this WRITE wants its data.
  enum class Placement {
    kByDescriptor,  // as O_APPEND says; also if the thread is not visible
    kAtEnd,         // RWF_APPEND
    kAtOffset,      // RWF_NOAPPEND
    kHidden         // an asynchronous call, whose flags cannot be seen
  };
  struct SentWrite {
    Ino file;
    std::uint64_t offset = 0;
    std::span<const std::byte> data;
    bool may_be_asynchronous = false;
  };
  virtual Placement placement_of(std::int32_t /*pid*/, const SentWrite& /*write*/) {
    return Placement::kByDescriptor;
  }
  // The buffer of the synchronous call that has sent this direct READ. Nothing: /proc is too slow.
  struct SentRead {
    Ino file;
    std::uint64_t offset = 0, size = 0;
  };
  struct ReadBuffer {
    std::vector<Ino> files;    // of this mount, whose shared mappings it lies in
    bool lacks_pages = false;  // the request's part of those mappings is no longer mapped
  };
  virtual std::optional<ReadBuffer> buffer_of(std::int32_t /*pid*/, const SentRead& /*read*/) {
    return ReadBuffer{};
  }
  // Whether the kernel has sent a SETATTR after a failed direct write. Nothing: unknown.
  virtual std::optional<bool> truncates_after_write(std::int32_t /*pid*/) const { return false; }
  // True only if the thread waits in a page fault of a mapped file.
  virtual bool is_faulting(std::int32_t /*pid*/) const { return false; }
  // A descriptor that was opened for direct I/O can still be mapped shared.
  virtual bool maps_direct() const = 0;
};

}  // namespace etcfs::fs
