// The kernel's side of READ and WRITE.
#include <utility>

#include "fs/kernel/coherence.h"
#include "fs/kernel/parts.h"
#include "rt/cancel.h"

namespace etcfs::fs {
namespace {

// The kernel has copied a buffered write into its cache. A last page that was not cached stays
// locked and unreadable, and the attempt to invalidate it would only cost time.
void invalidate_refused_write(KernelParts& k, Ino ino, std::uint64_t offset, std::uint64_t length) {
  const InodeRef file =
      k.d.cache.file_lock(ino) == LockMode::kExclusive ? k.d.cache.find_file(ino) : nullptr;
  if (file && !k.copies.may_have_pages(*file, offset))
    k.pages.invalidate_covered(ino, offset, length);
  else
    k.pages.invalidate_touched(ino, offset, length);
}

}  // namespace

// The pages of a writeback cannot be invalidated before its reply.
void KernelCoherence::write_refused(Ino file, std::uint64_t offset, std::uint64_t length,
                                    WriteFlags flags) {
  if (flags.writeback || flags.bypasses_cache) return changed_despite_error(file);
  const PendingIo::Scope pending(k_.pending, PendingIo::kWrite, file,
                                 {.begin = offset, .end = offset + length});
  invalidate_refused_write(k_, file, offset, length);
}

Result<ReadReply> KernelCoherence::read_into_buffer(
    Ino file, std::uint64_t offset, const std::function<Result<ReadReply>()>& read) {
  const std::uint64_t drops = k_.buffers.drops();
  Result<ReadReply> reply = read();
  if (const RequestContext* context = RequestContext::current(); context && reply)
    ETCFS_CHECK(k_.buffers.check(context->caller(), file, offset, drops, *reply));
  return reply;
}

// Before Linux 5.16, the kernel keeps its old size after a copy (__fuse_copy_file_range).
void KernelCoherence::note_copied(Ino file, std::uint64_t offset, std::uint64_t length) {
  if (length == 0 || k_.d.kernel.orders_attributes()) return;
  k_.pages.invalidate_touched(file, offset, length);
  // A killed caller no longer holds the inode lock, which keeps truncates out.
  if (!rt::cancelled()) k_.d.kernel.raise_size(file, offset + length);
}

KernelCoherence::Read::Read(KernelCoherence& kernel, Ino ino, Handle handle, std::uint64_t offset,
                            std::size_t size, bool direct)
    : k_(kernel.k_),
      ino_(ino),
      offset_(offset),
      end_(offset + size),
      direct_(direct),
      transfer_(k_.d.opens, ino) {
  const OpenFile* open = k_.d.opens.file(handle);
  wants_copy_ = direct && open && open->direct && !(open->flags & O_DIRECT);
  kernel.note_handle_used(ino, handle);
  pending_.emplace(k_.pending, PendingIo::kRead, ino,
                   PendingRequest{.begin = offset_, .end = end_, .direct = direct});
}

bool KernelCoherence::Read::follows_write() const {
  return k_.pending.overlaps(PendingIo::kWrite, ino_, offset_, end_,
                             [this](const PendingRequest& w) { return pending_->follows(w); });
}

// The kernel takes the file size from the first short reply, and ignores that of READs sent
// earlier. A READ beyond the end therefore waits for earlier ones that reach the end.
bool KernelCoherence::Read::follows_last_read() const {
  return !direct_ && offset_ > file_size_ &&
         k_.pending.overlaps(
             PendingIo::kRead, ino_, file_size_, file_size_ + 1,
             [this](const PendingRequest& r) { return !r.direct && pending_->follows(r); });
}

void KernelCoherence::Read::wait_for_turn() {
  pending_->admit(LockMode::kNone);
  k_.pending.wait(
      [this] { return (!follows_write() && !follows_last_read()) || k_.d.stream.fenced(); });
}

// Pages that a mapping may write are cached only under the exclusive lock.
LockMode KernelCoherence::Read::needed_lock() const {
  const bool writable = !direct_ && k_.d.opens.may_be_mapped_writable(ino_);
  return writable ? LockMode::kExclusive : LockMode::kShared;
}

LockMode KernelCoherence::Read::choose_lock() { return mode_ = needed_lock(); }

bool KernelCoherence::Read::has_turn(const InodeState& file) {
  file_size_ = file.size();
  return !follows_last_read();
}

KernelCoherence::Read::Pass::Pass(Read& read, const InodeRef& file)
    : read_(read),
      file_(file),
      pin_(read.k_.d.cache, file, Pin::For::kRead),
      family_(read.k_.d.cache.family(file->ino.family())) {
  KernelParts& k = read.k_;
  if (!read.direct_ && k.gate.admits_read(family_, file->ino, read.mode_))
    read.pending_->admit(read.mode_);
  else
    k.gate.hold_back(file->ino);
  admitted_ = has_lock();
  // Any page may lead its reader beyond the old end, where a mapping would raise SIGBUS.
  if (admitted_ && !read.direct_ && !k.sizes.is_current(file->ino)) {
    kept_ = k.d.locks.reserve({{family_.family}});
    k.sizes.refresh(file);
  }
}

// After the close, a reply would be cached behind the invalidation pass. A direct READ caches
// nothing, and its pin keeps the lock. The file may have been opened O_RDWR during the READ.
bool KernelCoherence::Read::Pass::has_lock() const {
  return read_.direct_ || meta::covers(read_.k_.d.cache.file_lock(file_->ino), read_.needed_lock());
}

bool KernelCoherence::Read::Pass::complete() {
  KernelParts& k = read_.k_;
  if (!has_lock() || file_->gone() || read_.follows_write() || !k.d.lease.valid()) return false;
  if (read_.direct_) return true;
  read_.lacks_room_ = !k.holes.admit(file_, read_.offset_, read_.end_,
                                     /*without_room=*/read_.waits_for_room_ == 0);
  if (read_.lacks_room_) return false;
  ReleaseGate::note_read(family_);
  k.copies.note_read(*file_, read_.offset_, read_.end_);
  return true;
}

// Only a page fault waits for room, and gets SIGBUS without. Any other READ gets its zeros.
Result<void> KernelCoherence::Read::reserve_holes(const InodeRef& file) {
  if (!std::exchange(lacks_room_, false)) return {};
  pending_->admit(LockMode::kNone);
  const RequestContext* context = RequestContext::current();
  if (!context || !k_.d.kernel.is_faulting(context->caller())) {
    waits_for_room_ = 0;
    return {};
  }
  --waits_for_room_;
  return k_.holes.reserve(file, offset_, end_, context->caller());
}

KernelCoherence::Write::Write(KernelCoherence& kernel, Ino ino, Handle handle,
                              const WriteRequest& request)
    : k_(kernel.k_),
      ino_(ino),
      handle_(handle),
      w_(request),
      direct_(!request.mapped && k_.d.opens.is_direct(handle)),
      bypassed_(direct_ || request.bypasses_cache),
      transfer_(k_.d.opens, ino) {
  kernel.note_handle_used(ino, handle);
}

Result<void> KernelCoherence::Write::begin() {
  if (w_.mapped) k_.d.opens.note_mapped_write(ino_);
  if (w_.mapped && k_.d.opens.refuses_mapped_pages(ino_)) {
    k_.refused.invalidate(ino_, w_.offset, w_.data.size());
    return Reason::kIo;
  }
  pending_.emplace(
      k_.pending, PendingIo::kWrite, ino_,
      PendingRequest{
          .begin = w_.offset, .end = expected_end(), .direct = direct_, .writeback = w_.mapped});
  if (!w_.mapped) ETCFS_CHECK(k_.d.opens.check_change(ino_, handle_));
  if (w_.mapped && k_.d.stream.fenced()) {  // other nodes may have written there since
    if (k_.d.losses) k_.d.losses->record_refused_pages(ino_);
    return Reason::kIo;
  }
  if (buffered() && k_.d.lease.suspended()) hide_pages();
  return {};
}

InodeRef KernelCoherence::Write::locked_file() const {
  return k_.d.cache.file_lock(ino_) == LockMode::kExclusive ? k_.d.cache.find_file(ino_) : nullptr;
}

// At the true end, only another node's write between two parts of the call makes a difference.
bool KernelCoherence::Write::depends_on_call() const {
  if (asked_ || w_.mapped) return false;
  if (!w_.append && k_.split_appends.expects_more(ino_)) return true;
  const InodeRef file = locked_file();
  // The lock is on its way to another node, which will outdate the kernel's size.
  if (const InodeRef leaving = file ? nullptr : k_.d.cache.find_file(ino_);
      leaving && w_.offset == leaving->size())
    return true;
  if (!file || w_.offset != file->size())
    return w_.append || k_.sizes.may_have_been(ino_, w_.offset);
  if (w_.append) return false;
  return k_.d.cache.is_changed_by_peers(ino_.family()) ||
         (SplitAppends::may_be_first_part(w_.offset, w_.data.size(), bypassed_) &&
          k_.d.cache.family(ino_.family()).peers.is_open(ino_));
}

// An asynchronous append has the kernel's size as its offset. If that size is known to be right, a
// smaller offset means RWF_NOAPPEND. An overwrite on that evidence alone could destroy records.
Result<bool> KernelCoherence::Write::ask_caller(std::int32_t thread) {
  using enum KernelCache::Placement;
  asked_ = true;
  const KernelCache::Placement placement =
      k_.d.kernel.placement_of(thread, {ino_, w_.offset, w_.data, bypassed_});
  if (placement == kAtOffset) ETCFS_CHECK(k_.d.opens.check_overwrite(handle_));
  if (placement == kAtEnd || placement == kAtOffset) return placement == kAtEnd;
  const InodeRef file = placement == kHidden && w_.append ? locked_file() : nullptr;
  if (!file || w_.offset >= file->size() || k_.sizes.may_be_stale(ino_) ||
      k_.d.cache.is_changed_by_peers(ino_.family()))
    return w_.append;
  return Reason::kNotSupported;
}

bool KernelCoherence::Write::continues_append() const {
  return w_.append && (bypassed_ || w_.offset % kBlockBytes == 0) &&
         k_.split_appends.expects_more(ino_);
}

// The call fails as a whole, and its later parts must not close the gap.
std::optional<Reason> KernelCoherence::Write::refusal_of_call() const {
  const InodeRef file = w_.append && bypassed_ ? locked_file() : nullptr;
  return file ? k_.split_writes.refusal_before(ino_, part(), file->size()) : std::nullopt;
}

// While a buffered write waits, local readers must not see bytes that the file does not have yet.
void KernelCoherence::Write::hide_pages() {
  hidden_ = true;
  k_.pages.invalidate_covered(ino_, w_.offset, w_.data.size());
}

void KernelCoherence::Write::before_wait() {
  if (buffered() && !hidden_) hide_pages();
}

// A writeback and the second part of a split append must not wait for a lock release, because the
// release waits for a pin that waits for them.
InodeRef KernelCoherence::Write::pinned_file() const {
  return w_.mapped || continues_append() ? k_.d.cache.pinned_for_change(ino_) : nullptr;
}

// The kernel invalidates the range before a direct write, but a READ can bring a page back. A
// mapping could dirty that page, and its writeback would undo this write. Earlier READs therefore
// finish first, later ones wait, and flush_page_cache() invalidates the range again.
bool KernelCoherence::Write::is_ready(const InodeRef& file) {
  if (!file) hide_pages();
  if (!file || !direct_) return file != nullptr;
  if (!std::exchange(requeued_, true)) pending_->requeue();
  if (w_.append) expected_ = file->size();
  pending_->set_range(expected_, expected_end());
  const auto follows_read = [this] {
    return k_.pending.overlaps(PendingIo::kRead, ino_, expected_, expected_end(),
                               [this](const PendingRequest& r) { return pending_->follows(r); });
  };
  if (!follows_read()) return true;
  k_.pending.wait([&] { return !follows_read() || k_.d.stream.fenced(); });
  return false;
}

void KernelCoherence::Write::prepare(InodeState& file) {
  old_size_ = file.size();
  if (direct_) flush_page_cache(file);
  k_.d.opens.note_written(ino_);
  k_.shared.note_written(ino_);
  if (!w_.append) k_.copies.before_growth(file, w_.offset);
  if (buffered()) k_.gate.hold_back(ino_);
}

void KernelCoherence::Write::flush_page_cache(const InodeState& file) {
  if (!k_.copies.may_have_pages(file, expected_)) return;
  k_.pages.invalidate_touched(ino_, expected_, w_.data.size());
  k_.pending.wait([this] {
    return k_.d.stream.fenced() ||
           !k_.pending.overlaps(PendingIo::kWrite, ino_, expected_, expected_end(),
                                [](const PendingRequest& r) { return r.writeback; });
  });
}

// For an append, the kernel may have assumed another offset; then its pages and its file size are
// wrong.
Result<void> KernelCoherence::Write::complete(const InodeRef& file, std::uint64_t stored_at) {
  const std::size_t size = w_.data.size();
  const bool moved = stored_at != w_.offset;
  if (w_.append) k_.split_appends.appended(file, w_.offset, size, bypassed_);
  if (w_.mapped) k_.holes.note_written_back(file);
  // Below a stale size, an asynchronous write ends without raising the kernel's.
  if (bypassed_ && (w_.append || !k_.sizes.may_be_stale(ino_)))
    k_.split_writes.note_stored(ino_, part(), stored_at, old_size_, file->size());
  else
    k_.split_writes.forget(ino_);
  if (!w_.mapped) k_.sizes.note_write(ino_, w_.offset + size);
  if (direct_ && stored_at != expected_) k_.pages.invalidate_touched(ino_, stored_at, size);
  if (buffered() && (moved || hidden_ || k_.d.cache.file_lock(ino_) != LockMode::kExclusive))
    k_.pages.invalidate_covered(ino_, w_.offset, size);
  if (!direct_) k_.copies.note_pages(*file, w_.offset, size);
  if (moved && k_.d.opens.is_open(ino_)) {
    k_.d.kernel.invalidate_attributes(ino_);
    k_.sizes.note_unknown(ino_, w_.offset + size);
  }
  // With the right size, later writes need no look at their caller, which may never sleep.
  if (moved ? direct_ && stored_at > w_.offset : bypassed_ && asked_) k_.sizes.refresh(file);
  if (asked_ && k_.sizes.is_current(ino_)) k_.attributes.note_size_checked(ino_);
  if (!w_.mapped && !k_.d.lease.valid()) {
    k_.d.lease.invalidate_again();  // local readers could see the pages during the wait
    ETCFS_CHECK(k_.d.lease.wait());
    k_.copies.note_pages(*file);  // that invalidation has cleared the mark
  }
  return {};
}

Result<std::size_t> KernelCoherence::Write::lose(const InodeRef& file, Reason cause) {
  return k_.refused.lose(file, w_.offset, w_.data, cause);
}

void KernelCoherence::Write::refuse(Reason cause) {
  if (!bypassed_) return invalidate_refused_write(k_, ino_, w_.offset, w_.data.size());
  if (const InodeRef file = locked_file())
    k_.split_writes.note_refused(ino_, part(), file->size(), cause);
}

KernelCoherence::Write::Write(KernelCoherence& kernel, Ino ino, const WriteRequest& request)
    : k_(kernel.k_),
      ino_(ino),
      handle_(0),
      w_(request),
      direct_(true),
      bypassed_(true),
      transfer_(k_.d.opens, ino) {}

}  // namespace etcfs::fs
