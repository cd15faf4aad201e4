// OpenFileTable: the open handles of this node, and the errors that they have yet to report. Both
// are journaled in the memory file for a restarted process. No member blocks.
#pragma once

#include <fcntl.h>

#include <cstdint>
#include <map>
#include <set>
#include <tuple>
#include <unordered_map>
#include <vector>

#include "base/memory_file.h"
#include "cluster/sharing/streak.h"
#include "fs/durability/discarded_files.h"
#include "fs/durability/loss_ledger.h"
#include "fs/durability/losses.h"
#include "fs/durability/processes.h"
#include "fs/lifecycle/request_context.h"

namespace etcfs::meta {
class CommitStream;
}

namespace etcfs::fs {

struct LegacyLock;

inline bool writes(int open_flags) { return (open_flags & O_ACCMODE) != O_RDONLY; }
inline bool may_map_writable(int open_flags) { return (open_flags & O_ACCMODE) == O_RDWR; }

struct OpenFile {
  Ino ino;
  int flags = 0;
  bool directory = false;
  bool direct = false;  // reads, writes and listings bypass the page cache
  std::uint64_t errors_seen = 0;
  bool unlocked = false;  // its advisory locks ended with an epoch, which it has yet to report
  bool failed = false;    // it has lost data or a lock, and changes nothing any more
  bool stops_holders = false, holders_pending = false, new_failure = false;  // see OpenDescriptor
  bool outdated = false;                                                     // see OpenDescriptor
  bool refuses_mappings = false;
  bool unchecked_lock = false;  // see OpenFileTable::set_lock_unchecked()
  // They have locked through it and have not closed it since.
  std::map<std::uint64_t, Kept> lock_owners;
  std::vector<LockedHandle::Owner> lost_owners;  // with stops_holders; empty: unknown
  std::int32_t opener = 0;                       // a thread; 0: unknown
  Time opened{};
  ProcessRef opener_process;  // for O_RDWR; otherwise looked up at the first lock request
  ProcessRef mapper;          // see OpenFileTable::mapper_of()
  Kept kept;
};

// The size that the kernel believes an open file to have.
class KernelSize {
 public:
  void set_unknown() { size_ = kUnknown; }

 private:
  friend class SizeRefresher;
  static constexpr std::uint64_t kCurrent = UINT64_MAX, kUnknown = UINT64_MAX - 1;
  std::uint64_t size_ = kCurrent;  // otherwise the size at the last lock release
  bool refreshing_ = false;
  Time asked_at_{};  // of the newest forwarded request whose size the kernel has learned
  Time retry_at_{};  // after a failed refresh
};

// The state of an inode that is open on this node.
struct OpenInfo {
  void count(int open_flags, int change);  // a handle is opened (1) or closed (-1)

  std::uint32_t handles = 0, writers = 0;
  std::uint32_t read_writers = 0;  // only these can have a writable shared mapping
  std::uint32_t refusing_mappings = 0;
  std::uint32_t cached_writers = 0;  // writers that use the page cache
  std::uint32_t direct_handles = 0;
  std::uint32_t user_handles = 0;  // all but the one of InodeRetainer
  std::uint32_t executors = 0;     // opened by execve(2)
  bool linkable = false;           // created with O_TMPFILE and not linked since
  bool published = false;          // its open reference is in etcd or in the commit stream
  bool witnessed = false;          // it is stored as the witness of advisory locks in memory
  bool mapped_writes = false;      // the kernel has written pages of a mapping back
  Time since = rt::now();
  Time written{};                  // the last write through any handle
  std::uint64_t write_errors = 0;  // a handle that has seen fewer reports one
  KernelSize kernel_size;
  cluster::Streak streak;  // of its reads, writes and syncs
};

class OpenFileTable {
 public:
  struct Deps {
    MemoryFile* memory;  // may be null
    LossLedger* losses;  // may be null
    std::uint64_t generation;
    const meta::CommitStream* stream = nullptr;
    const cluster::SharingTuning& tuning = cluster::kShippedTuning;
  };
  explicit OpenFileTable(const Deps& deps) : d_(deps) {}

  // Counts a request in the streak of a file, if that is open.
  class Transfer {
   public:
    Transfer(OpenFileTable& table, Ino ino);
    ~Transfer();
    Transfer(const Transfer&) = delete;

   private:
    OpenFileTable& table_;
    const Ino ino_;
  };

  Handle open(Ino ino, int flags, bool directory, bool direct);
  // Adds a handle of a previous process or epoch.
  void adopt(const OpenDescriptor& o);
  // Returns the state of the inode without this handle, which must exist.
  OpenInfo close(Handle handle);

  // Both return null if it is not open.
  const OpenFile* file(Handle handle) const { return find(handles_, handle); }
  const OpenInfo* info(Ino ino) const { return find(inodes_, ino); }
  const std::unordered_map<Handle, OpenFile>& handles() const { return handles_; }
  bool is_open(Ino ino) const { return inodes_.contains(ino); }
  bool open_by_user(Ino ino) const;
  bool has_readers(Ino ino) const {  // only they can have a mapping
    const OpenInfo* open = info(ino);
    return open && (open->user_handles > open->writers || open->read_writers > 0);
  }
  bool has_writers(Ino ino) const;
  bool may_be_mapped_writable(Ino ino) const;
  bool has_cached_writers(Ino ino) const {
    const OpenInfo* open = info(ino);
    return open && open->cached_writers > 0;
  }
  bool has_mapped_writes(Ino ino) const {
    const OpenInfo* open = info(ino);
    return open && open->mapped_writes;
  }
  bool is_direct(Handle handle) const;
  bool may_cache_listing(Ino directory) const {
    const OpenInfo* open = info(directory);
    return open && open->handles > open->direct_handles;
  }
  OpenDescriptor describe(Handle handle) const;  // which must exist
  // The open inodes of a family, and all open files outside snapshots. Both are sorted.
  std::vector<Ino> in_family(Family f) const;
  std::vector<Ino> files() const;

  void note_written(Ino ino);
  void note_mapped_write(Ino ino) {
    if (OpenInfo* open = find(inodes_, ino)) open->mapped_writes = true;
  }
  void note_linked(Ino ino) { inodes_.at(ino).linkable = false; }
  void note_published(Ino ino) {
    inodes_.at(ino).published = true;
    inodes_.at(ino).witnessed = false;
  }
  void note_witnessed(Ino ino) { inodes_.at(ino).witnessed = true; }
  // For SizeRefresher. Null if the file is not open.
  KernelSize* kernel_size(Ino ino);

  void set_opener(Handle handle, const ProcessRef& process) {
    handles_.at(handle).opener_process = process;
  }
  // The author of the handle's mapped pages, which any process with the mapping may have changed.
  ProcessRef mapper_of(Handle handle);
  bool add_lock_owner(Handle handle, std::uint64_t owner);  // true: it is new to the handle
  void remove_lock_owner(Handle handle, std::uint64_t owner);
  // Up to `most` of the file's other handles that have the owner.
  std::vector<Handle> other_lock_handles(Ino ino, std::uint64_t owner, Handle handle,
                                         std::size_t most) const;

  // Each handle that is open now reports the failure once.
  void note_write_error(Ino ino);
  // A write error, unless the node is fenced: the rejoin then repeats the data or reports its loss.
  // Nor is a full thin pool: the data stays dirty, and each fsync fails until it is stored.
  void note_failed_writeback(Ino ino, Reason cause);
  // The same for lost data. Later handles report it too, until one handle has.
  void note_loss(Ino ino);
  // Handles that are opened from now on report an error, until one of them has.
  void note_unreported(Ino ino);
  const std::map<Ino, Kept>& unreported() const { return unreported_; }
  bool has_write_error(const OpenFile& file) const {
    return inodes_.at(file.ino).write_errors != file.errors_seen;
  }
  // Both return kIo once. A restarted process repeats the error unless reply_sent() followed. A
  // lock loss whose holders are stopped is reported every time.
  Result<void> take_write_error(Handle handle);
  Result<void> take_lock_loss(Handle handle);

  // Acknowledged changes of the inode are gone. Its descriptors that write fail from now on, and so
  // do new ones until a program has been told.
  void note_discarded(Discarded file);
  // The inode was rewritten, or an administrator has accepted its state.
  void accept_loss(Ino ino);
  DiscardedFiles& discarded() { return discarded_; }
  // For a change of a file's data. kIo if it would build on a loss.
  Result<void> check_change(Ino ino, Handle handle);
  // Another node has changed the file during a fence. From now on, the handle can only append.
  void note_outdated(Handle handle, bool outdated = true);
  Result<void> check_overwrite(Handle handle) const;
  // kIo if the file or directory must not get a new name.
  Result<void> check_complete(Ino ino);
  // For a call that destroys data under a name. kIo once if the file has lost its new name.
  Result<void> check_placed(Ino ino);
  // Marks the files whose mapped pages were refused because of the fence, and returns who may have
  // changed those pages.
  std::vector<ProcessRef> discard_refused_pages();
  // A writeback of mapped pages does not say through which descriptor they were mapped.
  bool refuses_mapped_pages(Ino ino) const;

  // The handles through which the owners of these locks have locked, in ascending order.
  std::vector<LockedHandle> handles_of(const std::vector<LegacyLock>& locks,
                                       const LockOrigins& origins = {}) const;
  void note_lock_loss(const LockedHandle& lock, bool stop_holders);
  std::vector<LockedHandle> lost_locks() const;  // whose holders are or will be stopped
  void note_stopped(const StoppedHolders& holders);
  // Until HolderStopper has checked a lock that came back, the journal records the lock as lost,
  // because the next serving process cannot tell whose changes were discarded.
  void set_lock_unchecked(Handle handle, bool unchecked);
  void note_failure_handled(Handle handle);
  void note_failed_for(ProcessId process, Handle handle) {
    failed_handles_[process].push_back(handle);
  }
  // Fails once for a process with a descriptor that the rejoin has made fail. It may be a standby,
  // which would get its lock and then be unable to write.
  Result<void> admit_waiter(const ProcessRef& process);

  void reply_sent(RequestContext& request);

 private:
  template <class Map>
  static auto find(Map& map, typename Map::key_type key) -> decltype(&map.begin()->second) {
    const auto it = map.find(key);
    return it == map.end() ? nullptr : &it->second;
  }
  OpenDescriptor descriptor_of(Handle handle, const OpenFile& file) const;
  void journal(Handle handle, OpenFile& file);
  void fail(Handle handle, OpenFile& file);
  void refuse_mappings(OpenFile& file);
  bool is_incomplete(Ino ino) const { return discarded_.has(ino, Discarded::kIncomplete); }
  void accept_abandoned(Ino ino);

  const Deps d_;
  std::map<Ino, OpenInfo> inodes_;
  std::map<ProcessId, std::vector<Handle>> failed_handles_;
  std::unordered_map<Handle, OpenFile> handles_;
  std::set<std::tuple<Ino, std::uint64_t, Handle>> lock_owners_;  // of all handles
  // The kernel may still close a handle of a previous process, so each has its own numbers.
  Handle next_handle_ = (d_.generation << 40) + 1;
  std::map<Ino, Kept> unreported_;
  DiscardedFiles discarded_{d_.memory};
};

}  // namespace etcfs::fs
