// Filesystem: one method per operation; the meaning of POSIX, knowing neither FUSE nor etcd's API.
//
// Every method blocks its fiber where it must wait for a lock, for room in the commit stream or for
// the device, and returns without having yielded after its last look at shared state: the caller
// sends the answer at once (before any blocking call), so that "answered" and "returned" are the
// same moment for the kernel-cache protocol (design section 7).
//
// Names are raw bytes without '/' and NUL; "." and ".." never arrive here except in listings.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "block/device.h"
#include "block/space.h"
#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "fs/durability/losses.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/legacy.h"
#include "fs/options.h"
#include "fs/types.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/control.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"
#include "peer/channel.h"
#include "volume/control_ioctl.h"

namespace etcfs::cluster {
class EtcdCare;
}

namespace etcfs::fs {

struct Components;
struct EndedEpoch;
struct VolumeComponents;
class FamilyContentsLoader;
class LossLedger;
class RecordObserver;
struct ProgramAccess;
class Tree;

class Filesystem {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    cluster::Membership& membership;
    peer::Channel& channel;
    cluster::LockService& locks;
    FamilyContentsLoader& grants;  // the one that `locks` uses
    block::Space& space;
    block::Device& device;
    KernelCache& kernel;
    meta::Super super;
    cluster::EtcdCare* etcd =
        nullptr;                   // says when etcd has no room for more records; null: there is
    MemoryFile* memory = nullptr;  // for a successor of this process; may be null
    LossLedger* losses = nullptr;  // of the whole mount; may be null
    RecordObserver* observer = nullptr;  // sees every change of a record; may be null
  };
  Filesystem(Deps deps, FsOptions options);
  ~Filesystem();
  // Before start(): what the kernel and the processes here have of an epoch that is over.
  void inherit(const EndedEpoch& ended);
  // After start(): takes its advisory locks back and repeats its uncommitted changes, as far as
  // no other node has touched them. Blocks. After an error, another Filesystem may try again.
  Result<RejoinLosses> rejoin(const EndedEpoch& ended);
  // The descriptors whose processes must change nothing any more.
  std::vector<LockedHandle> lost_locks() const;
  // Before serving again: has `stop` stop those processes, and then the lock holders that have lost
  // changes. Blocks. False if a holder was not found.
  bool stop_holders(const StopHolders& stop);
  // For a call that has waited for the rejoin: whether another node has changed the inode, or the
  // one that has the name. Both block.
  Result<bool> changed_during_fence(Ino ino);
  Result<bool> changed_during_fence(Ino directory, std::string_view name);
  // After a fence and stop(), also of the commit stream: moves the uncommitted changes into
  // `ended`.
  void retire(EndedEpoch& ended);
  std::vector<Effect> unanswered() const;
  bool is_suspending() const;  // see LeaseMonitor
  // Blocks until the kernel has no page any more that note_pages() has named.
  void drop_noted_pages();
  std::vector<OpenDescriptor> open_descriptors() const;
  std::vector<LockedHandle> locked_handles() const;
  // Files and directories with acknowledged changes that would be lost if the mount ended now.
  std::vector<Ino> uncommitted_inodes() const;
  // The same under the epoch that goes on: what the kernel and the processes here have of the
  // predecessor. Its data comes with restore().
  void inherit(const Legacy& legacy);
  Result<void> start();  // blocks; walks orphans
  // This node's epoch is over. Blocks until the kernel has nothing of it any more, but in the pages
  // of requests that are not answered yet: those that are kept back outside must be named first.
  void abandon();
  using Parked = ParkedRequest;
  void keep_locked(const Parked& request);
  // After start(): what a predecessor of this process had not published, under the locks that still
  // stand. Blocks. An error is only that the epoch is over, or shutdown: what cannot be taken is
  // reported to its descriptors.
  Result<void> restore(const Legacy& legacy);
  // Before an operation for which this thread waits in the kernel, within its RequestContext.
  void asked_by(std::int32_t thread);
  // In the moment after each answer. The kernel has its answer to this request (Caller::request):
  // no successor will be asked again. The fiber that served the request calls this, within the
  // RequestContext that covers the operation.
  void answered(std::uint64_t request);
  // The kernel asks again what it had asked a predecessor: null where that had not done it. Valid
  // until answered().
  const Effect* effect_of(std::uint64_t request) const;
  void asked_again(std::uint64_t request);  // such a one; it is remembered until answered()
  // Precedes the reply to such a request. Blocks only while ForcedSync applies.
  void commit_if_forced();
  void set_synchronous(bool on);  // while on, each change commits before it returns
  // That begins now: of what others had done, all that it does not ask for within a minute is
  // forgotten.
  void kernel_asks_again();
  OpenReply open_reply(Handle handle) const;  // of an open descriptor
  void note_pages(Ino ino);                   // the kernel may have some, of that answer
  void note_replayed_write(Ino ino);          // the same, for a WRITE from the reply cache
  void close_unanswered(Handle handle);       // whose open is answered with an error
  // For a change that the kernel believes to have failed. Runs in the background.
  void invalidate_kernel_copy(Ino ino);
  // Precedes the error of a WRITE that has not reached write(). Blocks.
  void write_refused(Ino ino, std::uint64_t offset, std::uint64_t length, WriteFlags flags);
  // Refuses new operations, waits for running ones, writes all data back; blocks. An error: some
  // data could not be written, and is lost with the node.
  Result<void> stop();

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name);
  // The `.snapshots` entry, which readdir() omits. Empty unless this is the root of a volume.
  Result<std::optional<Entry>> lookup_snapshots(Ino directory);
  // For file handles: the inode with this number, which may be any value, or the parent of a
  // directory. kStale if there is none.
  Result<Entry> lookup_handle(Ino ino);
  Result<Entry> lookup_parent(Ino directory);
  // The kernel has accepted an entry of `ino` in `parent`, or Ino{} if the entry has no name. The
  // inode stays usable until forget() has balanced all such calls. Neither blocks.
  void add_reference(Ino ino, Ino parent);
  void add_reference(const Entry& entry, Ino parent);  // also notes its attributes
  void forget(Ino ino, std::uint64_t lookups);
  Result<AttrReply> getattr(Ino ino);  // of the root: in every state
  // For KernelCache::teach_size() and on its way there (the root): without a lock, and does not
  // block. kStale: not in memory.
  Result<AttrReply> known_attributes(Ino ino) const;
  Result<AttrReply> setattr(const Caller& caller, Ino ino, const SetAttr& set);
  Result<std::uint32_t> flags(Ino ino);  // of chattr(1)
  Result<void> set_flags(const Caller& caller, Ino ino, std::uint32_t flags);
  Result<std::string> readlink(Ino ino);
  // mode carries S_IFMT (regular, fifo, socket, devices)
  Result<Entry> mknod(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode,
                      std::uint64_t rdev);
  Result<Entry> mkdir(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode);
  Result<Entry> symlink(const Caller& caller, Ino parent, std::string_view name,
                        std::string_view target);
  Result<Entry> link(const Caller& caller, Ino ino, Ino new_parent, std::string_view new_name);
  Result<void> unlink(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rmdir(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rename(const Caller& caller, Ino parent, std::string_view name, Ino new_parent,
                      std::string_view new_name, RenameMode mode, bool whiteout = false);

  using Created = fs::Created;
  Result<Created> create(const Caller& caller, Ino parent, std::string_view name,
                         std::uint32_t mode, int open_flags);
  // O_TMPFILE: a file without a name, which link() can give it once.
  Result<Created> tmpfile(const Caller& caller, Ino parent, std::uint32_t mode, int open_flags);
  Result<OpenReply> open(const Caller& caller, Ino ino, int open_flags);  // O_TRUNC is honoured
  // `direct`: a read past the kernel's page cache.
  Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                         bool direct);
  // `buffer`, if not null, has `data` at its start and may be taken over: then it is empty
  // afterwards.
  Result<std::size_t> write(const Caller& caller, Ino ino, Handle handle, std::uint64_t offset,
                            std::span<const std::byte> data, WriteFlags flags,
                            block::Buffer* buffer = nullptr);
  // Past the kernel's page cache: there the kernel sends no FSYNC after an O_DSYNC or O_SYNC write.
  bool opened_direct(Handle handle) const;
  Result<void> flush(Ino ino, Handle handle, std::uint64_t lock_owner);     // each close(2)
  Result<void> release(Ino ino, Handle handle, std::uint64_t flock_owner);  // last close
  Result<void> fsync(Ino ino, Handle handle, bool data_only);
  Result<std::uint64_t> lseek(Ino ino, Handle handle, std::uint64_t offset, SeekWhat what);
  // mode: as of fallocate(2).
  Result<void> fallocate(const Caller& caller, Ino ino, Handle handle, int mode,
                         std::uint64_t offset, std::uint64_t length);
  using CopyRange = fs::CopyRange;
  // Answers how many bytes were copied: perhaps fewer than asked for, 0 at the end of the source.
  Result<std::uint64_t> copy_range(const Caller& caller, const CopyRange& asked);

  Result<OpenReply> opendir(Ino ino);
  // For a program, which may lock the directory without a request.
  Result<OpenReply> opendir(const Caller& caller, Ino ino, int open_flags);
  // Fills from `offset` (0 or a DirItem::next_offset) until the filler refuses or the end.
  Result<void> readdir(Ino ino, Handle handle, std::uint64_t offset, bool plus,
                       const DirFiller& fill);
  Result<void> releasedir(Ino ino, Handle handle);
  Result<void> fsyncdir(Ino ino, Handle handle);

  Result<StatFs> statfs(Ino ino = kRootIno);  // of its volume; answered in every state
  MountSummary summary() const;               // after start(); does not block
  void publish_metrics();                     // brings the gauges up to date; does not block
  Result<std::string> getxattr(Ino ino, std::string_view name);
  Result<std::string> listxattr(const Caller& caller, Ino ino);  // NUL-terminated names
  Result<void> setxattr(const Caller& caller, Ino ino, std::string_view name,
                        std::string_view value, XattrMode mode);
  Result<void> removexattr(const Caller& caller, Ino ino, std::string_view name);

  // Advisory locks, of the whole cluster. A waiting one ends early with kInterrupted or kShutdown.
  // pid is 0 where another node's process has the lock. kNoLocks: too many on this file.
  Result<LockRequest> getlk(Ino ino, const LockRequest& request);  // type kUnlock: free
  Result<void> setlk(const Caller& caller, Ino ino, Handle handle, const LockRequest& request,
                     bool wait);
  // Precedes each open and change. Fails if the program relies on a directory lock that another
  // node has, or on shared memory that a dead node may have damaged.
  Result<void> admit(const ProgramAccess& access);

  // Manages volumes and snapshots (see fuse/authority.h). `session` is a handle of the root
  // directory, whose release ends its temporary snapshots. control() blocks until the request is
  // done. The other two do the same in steps (volume/control_ioctl.h).
  meta::ControlReply control(Handle session, const meta::ControlRequest& request);
  Result<void> submit_control(Handle session, std::string_view request);
  Result<void> poll_control(Handle session, volume::PollArgument& out);

  // Blocks until everything acknowledged so far is on the device and in etcd.
  Result<void> sync();
  // sync() for a caller that receives the result: also returns kIo, once, after a loss of data.
  Result<void> syncfs();

  // Deletes the inode in the background unless it has a name or is in use. Does not block.
  void reclaim_orphan(Ino ino);
  Result<void> repair_manifest(SnapshotId id);  // see SnapshotRepairer

  struct Stats {
    std::uint64_t inodes = 0, families = 0, dirty_bytes = 0, operations = 0;
    std::uint64_t forwarded_changes = 0, unanswered_changes = 0;
  };
  Stats stats() const;
  // For diagnostics: the path as far as it is cached, such as "/a/b" or "<inode 7>/b". Never
  // blocks.
  std::string cached_path(Ino ino) const;

 private:
  // An operation on an inode reaches its class through one of these two.
  Tree& tree_of(Ino ino) const;
  Result<Components*> for_change(Ino ino) const;  // kReadOnly in a snapshot

  std::unique_ptr<Components> impl_;
  std::unique_ptr<VolumeComponents> volumes_;
};

}  // namespace etcfs::fs
