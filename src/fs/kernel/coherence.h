// KernelCoherence: the only interface to what the local kernel caches (I6,
// docs/architecture/kernel-caches.md). It builds the replies that may be cached, remembers them,
// and revokes them when a lock or the lease ends.
//
// Callers report events, in no particular order. A request that interacts with the caches over
// several steps has an object of its own, declared below. Members block only if they say so.
#pragma once

#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/found_names.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/split_writes.h"
#include "fs/legacy.h"
#include "fs/lifecycle/request_context.h"
#include "fs/open/open_file_table.h"
#include "fs/types.h"

namespace etcfs::fs {

struct KernelParts;

// The cached files whose lock a release lowers.
struct LeavingFiles {
  std::vector<InodeRef> released, downgraded;
};

// The part of a lock release that stores file data. The first two members block.
class DirtyFiles {
 public:
  virtual ~DirtyFiles() = default;
  // After each invalidation pass, which may have made the kernel send mapped pages.
  virtual void write_back(const FamilyState& fam, const LockRelease& release,
                          LeavingFiles files) = 0;
  // After the close. Returns the files whose data could not be stored, in ascending order.
  virtual std::vector<Ino> finish(FamilyState& fam, const LockRelease& release,
                                  LeavingFiles files) = 0;
  // The release has waited for kDevicePatience. Like the others, this may make it keep more files.
  virtual void note_stall(const FamilyState& fam) = 0;
};

class KernelCoherence {
 public:
  class Getattr;
  class Lookup;
  class Rename;
  class Read;
  class Write;

  explicit KernelCoherence(KernelParts& parts) : k_(parts) {}

  // Replies. The caller holds the locks, and does not block before the reply is sent.
  AttrReply reply_attributes(InodeState& inode);
  // Without a timeout, for the root, cached files and locked directories. kStale for others.
  Result<AttrReply> reply_last_known(Ino ino) const;
  Entry reply_entry(FamilyState& dir, const DirEntry& entry, const InodeRef& inode);
  Entry reply_absent(FamilyState& dir, std::string_view name);
  // A new file that is open. `entry` is null if it has no name.
  Entry reply_created(FamilyState& dir, const DirEntry* entry, const InodeRef& file, Handle handle);
  OpenReply reply_opendir(FamilyState& dir, Handle handle);
  void note_listed_to_end(FamilyState& dir);
  void note_acl_read(InodeState& inode);
  // For each reply with attributes. The kernel is sure to apply only that of a SETATTR.
  void note_told(const Attr& attributes);
  void note_applied(const Attr& attributes);
  // Precedes the request of a thread, and follows its reply.
  void asked_by(std::int32_t thread);
  void reply_sent(RequestContext& request);
  // Blocks while the directory's attributes must not be answered to the current request. False if
  // it did not have to.
  bool wait_for_stale_names(Ino directory);
  bool could_reach_stale_names(Ino directory) const;

  // Changes that the kernel does not expect.
  void attributes_changed(Ino ino);
  void changed_despite_error(Ino ino);
  // A call that fails may have changed a part of this range. Blocks until its pages are gone.
  void changed_despite_error(Ino file, std::uint64_t offset, std::uint64_t length);
  // A WRITE is refused before it has begun. Blocks until the kernel cannot show its bytes.
  void write_refused(Ino file, std::uint64_t offset, std::uint64_t length, WriteFlags flags);
  void data_lost(Ino file, std::uint64_t size);
  // An entry that no request has added or removed. Returns the argument for expire_name(), which
  // blocks until the kernel knows of the change.
  Time entry_changed(FamilyState& dir, std::string_view name);
  void expire_name(Ino directory, std::string_view name, Time cached_until);
  // Requests for the chosen families fail from now on. Blocks until the kernel has dropped what it
  // has of their directories and open files. Other files cannot be reached or opened then.
  void invalidate_families(const std::function<bool(Family)>& chosen);

  // Open files.
  void before_open(Ino file, int open_flags);             // by a program; may block
  LockMode lock_to_open(Ino file, int open_flags) const;  // valid until the caller blocks
  bool must_bypass_cache(Ino file, int open_flags) const;
  void after_open(Ino file, int open_flags);    // by a program; may block
  void note_closing(Ino file);                  // a program's descriptor, which is still listed
  void note_mappable(Ino file, bool writable);  // at the first O_RDWR open and the last such close
  // An OPEN that waits can outdate the size that the kernel has just been told. note_opened() takes
  // what cached_size() returned when the request arrived.
  std::optional<std::uint64_t> cached_size(Ino file) const;
  void note_opened(const InodeState& file, std::optional<std::uint64_t> size_at_arrival);
  bool has_current_size(Ino file) const;  // false if another node may have resized it
  void learn_growth(const Attr& file);    // from the holder of its lock; may block
  void note_size_unknown(Ino file);
  void refresh_size(const InodeRef& file);  // under the file's lock; may block
  // Runs a direct READ, and fails if its caller's buffer has left the page cache. May block.
  Result<ReadReply> read_into_buffer(Ino file, std::uint64_t offset,
                                     const std::function<Result<ReadReply>()>& read);
  void note_copied(Ino file, std::uint64_t offset, std::uint64_t length);  // may block
  void note_handle_used(Ino file, Handle handle);
  void note_no_write_in_progress(Ino file);  // the kernel has sent FSYNC or the last RELEASE
  // These block until the pages of refused writes are gone. take_write_error() then reports the
  // handle's error, and prepare_fsync() also waits for a release that is writing the file back.
  void wait_for_refused_pages(Ino file);
  Result<void> take_write_error(Ino file, Handle handle);
  Result<void> prepare_fsync(Ino file, Handle handle);
  void wait_for_release(Ino file);  // only the latter
  // Who has asked for a SETATTR of the size through a descriptor. The kernel sends the same request
  // after a failed direct write. Blocks.
  enum class Truncater { kProgram, kKernel, kEither };
  Truncater truncater(const Caller& caller, Ino file, const SetAttr& sent);
  // For the kernel's: the size without the bytes of the failed call, if the file has any of them.
  std::optional<std::uint64_t> size_without_failed_call(Ino file, const SetAttr& sent) const;
  // The caller pins the file. Both may block.
  void before_truncate(InodeState& file, std::uint64_t size);
  void before_growth(InodeState& file, std::uint64_t size);
  // These block until the kernel has sent what shared mappings have stored. Only the range may be
  // asked for under a pin.
  void write_back_mappings();
  void write_back_mappings(Ino file);
  void write_back_mappings(Ino file, std::uint64_t offset, std::uint64_t length);
  void clean_mappings(Ino file);  // keeps the pages; needs the kernel's inode lock
  // After a change has failed, under its pin: whether the room of the file's own holes may help.
  bool frees_holes_for(Ino file, Reason failure, unsigned attempt);

  // The kernel's references to inodes (docs/architecture/inode-lifetime.md).
  void add_reference(Ino ino, Ino parent);
  void forget(Ino ino, std::uint64_t lookups);
  std::optional<Ino> known_parent(Ino ino) const;  // Ino{} if the kernel has no name for it
  bool may_use(Ino ino);
  // Keeps a file alive that has no link or lock, if the kernel may still use it. True if it does.
  bool retain(Ino file);
  void note_last_unlink(const InodeState& file);
  void await_forget();  // of the last retained file; blocks briefly
  void prune(std::vector<Ino> idle);
  // A release looks only at cached files. Before locked files leave the cache, evict() therefore
  // takes them from the kernel, which blocks. let_go() is false for one that must stay even so.
  void evict(const std::vector<InodeRef>& sorted);
  bool let_go(InodeState& file);
  static bool has_cached_pages(const InodeState& file);
  void announce_orphan(const InodeState& file, Time deadline);  // blocks

  // Locks. revoke() invalidates what the release ends, closes the lock and has `dirty` store the
  // data; it blocks. note_released() precedes the removal from the metadata cache.
  void note_loaded(InodeState& inode);
  // How much of the page cache a downgrade to the shared lock would invalidate, at most.
  std::uint64_t bytes_lost_by_sharing(const InodeState& file) const;
  void revoke(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty);
  void note_released(FamilyState& fam, const LockRelease& release);

  // The life of the mount. Both run_ members are background fibers.
  void run_retainer();
  void run_suspensions();
  void stop();
  void on_fenced();
  // After a fence, blocks until the kernel has nothing but the pages of unanswered requests.
  void abandon();
  void keep_locked(const ParkedRequest& request);

  // What the kernel has from a previous process or epoch.
  void inherit(const Legacy& legacy);
  void inherit_retained(Ino file, Handle handle);
  void inherit_pages(Ino file);
  void invalidate_inherited(Family family);  // as a release does; blocks
  void invalidate_inherited_pages();         // blocks

 private:
  friend class ForwardingCoherence;

  KernelParts& k_;
};

// The next three serve a request whose body runs in attempts. If a member returns kWouldBlock, the
// attempt ends with that error, and wait() precedes the next one. wait() blocks, unless it returns
// false: then the error had another cause.

class KernelCoherence::Getattr {
 public:
  Getattr(KernelCoherence& kernel, Ino ino) : kernel_(kernel), k_(kernel.k_), ino_(ino) {}
  Result<void> admit() const;                            // before the body
  bool accepts_unlocked(const InodeState& inode) const;  // the answer to a query
  Result<AttrReply> reply(const InodeRef& inode);
  void wait();

 private:
  KernelCoherence& kernel_;
  KernelParts& k_;
  const Ino ino_;
  InodeRef changed_;  // the kernel must learn its size or permissions first
  std::unique_ptr<cluster::LockService::Reservation> kept_;  // after that has failed
};

// See FoundNames for the race with a rename that this guards against.
class KernelCoherence::Lookup {
 public:
  using Name = FoundNames::Name;

  Lookup(KernelCoherence& kernel, std::int32_t thread, Ino parent, std::string_view name);
  // The other names under which a thread in a rename may have found `target`.
  Result<std::vector<Name>> other_names(Ino target);
  // One of them no longer leads there. kStale makes the kernel resolve the paths again.
  Result<void> note_name_gone();
  // Only such a thread may get an inode without its lock, which would keep it alive for others.
  bool only_inspects() const;
  Entry reply(FamilyState& dir, const DirEntry& entry, const InodeRef& inode);
  // For a directory that another node holds: the reply has only its type, mode and owner.
  Entry reply_unlocked(FamilyState& dir, const DirEntry& entry, const meta::Inode& record);
  bool wait();

 private:
  friend class ForwardingCoherence;
  using LookupStep = KernelCache::LookupStep;
  Entry finish(Entry reply);

  KernelParts& k_;
  const std::int32_t thread_;
  const Name asked_;
  const Time begin_ = rt::now();
  std::optional<LookupStep> step_;
  bool needs_step_ = false;
  bool moved_ = false;        // the kernel caches the target directory under another parent
  bool found_twice_ = false;  // the thread may have the target under a name that is gone
};

class KernelCoherence::Rename {
 public:
  Rename(KernelCoherence& kernel, std::int32_t thread, const RenameRequest& request);
  Result<void> admit();  // before the body
  // In the same attempt, for each entry that the body has stored: `source` is the entry that it
  // replaces elsewhere.
  void note_moved(FamilyState& dir, std::string_view name, const DirEntry& source);
  void finish();  // after success
  bool wait();

 private:
  KernelParts& k_;
  const RenameRequest& request_;
  const FoundNames::Found found_;
  const std::vector<Ino> stand_ins_;
  std::optional<Family> stale_;
  Time followed_until_{};  // the names that time out by then are expired after the request
};

// Orders a READ with overlapping requests and with lock releases. Whenever a member returns false,
// the caller starts again with wait_for_turn().
class KernelCoherence::Read {
 public:
  // Pins the file while its data is read. May block.
  class Pass {
   public:
    Pass(Read& read, const InodeRef& file);
    bool admitted() const { return admitted_; }
    bool complete();  // true: the data may be sent; does not block

   private:
    bool has_lock() const;

    Read& read_;
    const InodeRef& file_;
    const Pin pin_;
    FamilyState& family_;
    std::unique_ptr<cluster::LockService::Reservation> kept_;  // guarantees progress
    bool admitted_ = false;
  };

  Read(KernelCoherence& kernel, Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
       bool direct);
  void wait_for_turn();  // blocks
  LockMode choose_lock();
  // The program expects caching, but its descriptor bypasses the page cache.
  bool wants_copy() const { return wants_copy_; }
  bool has_turn(const InodeState& file);
  // After a pass that did not complete. Fails if a page fault finds no room for its holes. Blocks.
  Result<void> reserve_holes(const InodeRef& file);

 private:
  LockMode needed_lock() const;
  bool follows_write() const;
  bool follows_last_read() const;

  KernelParts& k_;
  const Ino ino_;
  const std::uint64_t offset_, end_;
  const bool direct_;
  const OpenFileTable::Transfer transfer_;
  bool wants_copy_ = false;
  bool lacks_room_ = false;      // for the holes of the last pass
  unsigned waits_for_room_ = 2;  // that remain
  std::optional<PendingIo::Scope> pending_;
  LockMode mode_ = LockMode::kNone;
  std::uint64_t file_size_ = UINT64_MAX;
};

// Keeps the page cache consistent with a WRITE. A buffered write is in that cache before it
// arrives. A direct write bypasses it. A writeback carries the dirty pages of a mapping.
class KernelCoherence::Write {
 public:
  Write(KernelCoherence& kernel, Ino ino, Handle handle, const WriteRequest& request);
  // A write of another node. It bypasses this kernel as a direct one does.
  Write(KernelCoherence& kernel, Ino ino, const WriteRequest& request);
  bool direct() const { return direct_; }
  std::uint64_t expected_offset() const { return expected_; }  // valid after is_ready()

  Result<void> begin();  // may block
  // The kernel does not pass RWF_APPEND and RWF_NOAPPEND on. They matter only if the kernel's
  // offset may not be the end of the file.
  bool depends_on_call() const;
  // Whether the call appends. Fails if it has a flag that cannot be seen. Blocks.
  Result<bool> ask_caller(std::int32_t thread);
  std::optional<Reason> refusal_of_call() const;  // the error of its previous part
  void before_wait();                             // for another node; blocks
  bool continues_append() const;                  // so it must not be forwarded
  // While the file is being locked. A request that an existing pin waits for uses that pin.
  InodeRef pinned_file() const;
  bool may_wait_for_lock() const { return !buffered() || hidden_; }
  // `file` is null if the caller could not wait. False: this has blocked, so the caller locks
  // again.
  bool is_ready(const InodeRef& file);

  // Under the caller's pin. All may block.
  void prepare(InodeState& file);
  Result<void> complete(const InodeRef& file, std::uint64_t stored_at);
  // Returns the reply to a writeback that cannot be stored.
  Result<std::size_t> lose(const InodeRef& file, Reason cause);

  // Precedes the reply to any other write that has failed. May block.
  void refuse(Reason cause);

 private:
  friend class ForwardingCoherence;

  bool buffered() const { return !w_.mapped && !direct_; }
  std::uint64_t expected_end() const { return expected_ + w_.data.size(); }
  SplitWrites::Part part() const { return {handle_, w_.offset, w_.data.size()}; }
  InodeRef locked_file() const;  // null without the exclusive lock
  void hide_pages();
  void flush_page_cache(const InodeState& file);

  KernelParts& k_;
  const Ino ino_;
  const Handle handle_;
  const WriteRequest& w_;
  const bool direct_;    // by the descriptor
  const bool bypassed_;  // that, or O_DIRECT
  const OpenFileTable::Transfer transfer_;
  std::optional<PendingIo::Scope> pending_;
  std::uint64_t expected_ = w_.offset;  // where a direct write will probably land
  std::uint64_t old_size_ = 0;          // of the file, from prepare() on
  bool hidden_ = false, requeued_ = false, asked_ = false;
};

}  // namespace etcfs::fs
