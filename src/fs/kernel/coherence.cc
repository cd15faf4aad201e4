#include "fs/kernel/coherence.h"

#include <set>
#include <string>
#include <utility>

#include "fs/file/attributes.h"
#include "fs/kernel/parts.h"
#include "rt/pacer.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kKernelWritebackTimeout = 10s;

// A listing from the kernel's cache renews no names or attributes, so a program that then visits
// the entries sends a LOOKUP or GETATTR for each. One READDIRPLUS renews about 25 entries for the
// price of two such requests. Names expire within a second, and a READ invalidates a file's atime.
bool worth_listing_again(const FamilyState& dir) {
  constexpr std::size_t kMaxEntries = 1000;  // limits the cost for a program that wants only names
  constexpr Nanos kMaxAge = 500ms;
  const Time listed_at = dir.history.listed_at();
  return dir.names.entries().size() <= kMaxEntries &&
         (ReleaseGate::last_read(dir) > listed_at || rt::now() > listed_at + kMaxAge);
}

void clean_pages(KernelParts& k, const std::vector<Ino>& sorted) {
  // write_back() opens the files, which needs a node that is serving. Invalidation works in any
  // state.
  const auto give_up = [&k, deadline = rt::now() + kKernelWritebackTimeout] {
    return !k.d.lease.serving() || rt::now() >= deadline;
  };
  if (give_up() || !k.d.kernel.write_back(sorted, give_up)) k.pages.launder(sorted);
}

}  // namespace

// --- Replies

AttrReply KernelCoherence::reply_attributes(InodeState& inode) {
  return k_.replies.reply_of(inode);
}

Result<AttrReply> KernelCoherence::reply_last_known(Ino ino) const {
  InodeRef inode = ino.is_directory() ? k_.d.cache.find_locked(ino) : k_.d.cache.find_file(ino);
  if (ino == kRootIno) inode = k_.d.cache.root();
  if (!inode) return k_.sizes.being_taught(ino);
  return AttrReply{attributes_of(*inode, k_.d.io)};
}

Entry KernelCoherence::reply_entry(FamilyState& dir, const DirEntry& entry, const InodeRef& inode) {
  return k_.replies.entry_of(dir, entry, inode);
}

Entry KernelCoherence::reply_absent(FamilyState& dir, std::string_view name) {
  return k_.replies.negative(dir, name);
}

Entry KernelCoherence::reply_created(FamilyState& dir, const DirEntry* entry, const InodeRef& file,
                                     Handle handle) {
  Entry reply =
      entry ? reply_entry(dir, *entry, file) : Entry{file->ino, attributes_of(*file, k_.d.io)};
  k_.replies.cache_created(reply, *file, handle);
  return reply;
}

OpenReply KernelCoherence::reply_opendir(FamilyState& dir, Handle handle) {
  const bool cache = !k_.d.cache.is_releasing(dir.family) && !k_.d.opens.is_direct(handle) &&
                     k_.d.opens.info(dir.dir()->ino)->handles == 1;
  const bool sorted = dir.names.complete() && !k_.d.cache.is_paged(dir);
  if (cache && !sorted) KernelCopies::begin_paged_listing(dir);
  const bool keep = cache && sorted && KernelCopies::reuses_listing(dir) &&
                    (!worth_listing_again(dir) || k_.d.locks.contended(dir.family));
  return {.handle = handle, .keep_cache = keep, .cache_readdir = cache};
}

void KernelCoherence::note_listed_to_end(FamilyState& dir) { KernelCopies::note_listed(dir); }

// The kernel does not cache an ACL whose reply is overtaken by an invalidation.
void KernelCoherence::note_acl_read(InodeState& inode) {
  if (!inode.gone())
    k_.copies.note_acl(inode);
  else if (!inode.is_dir())
    k_.d.kernel.invalidate_attributes(inode.ino);
}

void KernelCoherence::note_told(const Attr& attributes) { k_.attributes.note_told(attributes); }

void KernelCoherence::note_applied(const Attr& attributes) {
  k_.attributes.note_applied(attributes);
}

void KernelCoherence::asked_by(std::int32_t thread) {
  k_.unconfirmed.confirm(thread);
  if (RequestContext* context = RequestContext::current()) context->set_thread(thread);
}

void KernelCoherence::reply_sent(RequestContext& request) { k_.cached.reply_sent(request); }

// A call that checks the directory on which it acts has found its name already. It may hold the
// kernel's lock that the expiry needs.
bool KernelCoherence::could_reach_stale_names(Ino directory) const {
  const RequestContext* context = RequestContext::current();
  return k_.stale_names.contains(directory.family()) &&
         !(context && k_.d.kernel.checks_target_directory(context->thread()));
}

bool KernelCoherence::wait_for_stale_names(Ino directory) {
  constexpr Nanos kFallAsleep = 500us;  // a running thread has no readable stack
  if (!could_reach_stale_names(directory)) return false;
  rt::sleep_for(kFallAsleep);
  if (could_reach_stale_names(directory)) k_.stale_names.wait(directory.family());
  return true;
}

// --- Unexpected changes

void KernelCoherence::attributes_changed(Ino ino) { k_.d.kernel.invalidate_attributes(ino); }

void KernelCoherence::changed_despite_error(Ino ino) { k_.copies.invalidate_in_background(ino); }

void KernelCoherence::changed_despite_error(Ino file, std::uint64_t offset, std::uint64_t length) {
  k_.sizes.note_unknown(file);
  k_.d.kernel.invalidate_attributes(file);
  if (length > 0) k_.pages.invalidate_touched(file, offset, length);
}

void KernelCoherence::data_lost(Ino file, std::uint64_t size) {
  k_.refused.invalidate(file, 0, size);
}

Time KernelCoherence::entry_changed(FamilyState& dir, std::string_view name) {
  if (!dir.names.find(name)) CachedReplies::note_removed(dir, name);
  // A release has forgotten the timeouts of the names that it is expiring.
  if (k_.d.cache.is_releasing(dir.family))
    return rt::now() + k_.d.options.name_timeout + kReplySlack;
  return std::max(CachedReplies::names_until(dir), k_.inherited.names_until());
}

void KernelCoherence::expire_name(Ino directory, std::string_view name, Time cached_until) {
  KernelCache& kernel = k_.d.kernel;
  kernel.invalidate(directory, 0, 0);
  if (rt::now() >= cached_until) return;
  if (!kernel.can_expire_names() ||
      !kernel.expire_names(directory, {std::string(name)}, cached_until))
    rt::sleep_until(cached_until);
}

// Without its attributes, a directory's cached names are of no use: each step of a path checks the
// permissions.
void KernelCoherence::invalidate_families(const std::function<bool(Family)>& chosen) {
  std::set<Ino> files, directories;
  const auto add = [&](Ino ino) {
    if (chosen(ino.family())) (ino.is_directory() ? directories : files).insert(ino);
  };
  for (const auto& [family, state] : k_.d.cache.families()) add(Ino(family, 0));
  for (const auto& [handle, file] : k_.d.opens.handles()) add(file.ino);
  k_.d.kernel.invalidate_all({directories.begin(), directories.end()});
  if (!files.empty()) k_.pages.invalidate({files.begin(), files.end()});
}

// --- Open files

// The kernel empties a file without its lock, so a concurrent append can leave a wrong size. A
// reader's SEEK_DATA would write mapped holes back, and tar would find that the file has changed.
void KernelCoherence::before_open(Ino file, int open_flags) {
  if (open_flags & O_TRUNC) {
    if (k_.d.opens.has_writers(file)) k_.sizes.note_unknown(file);
  } else if (!writes(open_flags) && k_.holes.are_cached(file)) {
    clean_mappings(file);
  }
}

// The program could otherwise store into cached holes for which there is no room.
void KernelCoherence::after_open(Ino file, int open_flags) {
  if (may_map_writable(open_flags)) k_.holes.await_room(file);
}

// A descriptor that can be mapped writable needs the exclusive lock if the kernel has pages, since
// a store to one needs no request. The lock also shows whether another node has the file open.
LockMode KernelCoherence::lock_to_open(Ino file, int open_flags) const {
  if (open_flags & O_TRUNC) return LockMode::kExclusive;
  if (!writes(open_flags)) return LockMode::kShared;
  const bool shared = may_map_writable(open_flags) && k_.shared.contains(file) &&
                      k_.d.kernel.maps_direct() &&
                      k_.copies.is_without_pages(file, k_.d.cache.find_file(file).get());
  return shared ? LockMode::kShared : LockMode::kExclusive;
}

// Two kinds of writers bypass the page cache, besides those of SharedFiles. An append must arrive
// as one request, but the kernel splits a cached write at a missing page. And if another node has
// the file open, local readers could see cached bytes before the WRITE has its lock, while that
// node still reads the old ones.
bool KernelCoherence::must_bypass_cache(Ino file, int open_flags) const {
  if (!writes(open_flags)) return false;
  // Before Linux 6.6 a direct descriptor cannot be mapped shared; SplitAppends covers that case.
  if (open_flags & O_APPEND)
    return (open_flags & O_ACCMODE) == O_WRONLY || k_.d.kernel.maps_direct();
  if (!k_.d.kernel.maps_direct()) return false;
  if (may_map_writable(open_flags) &&
      (k_.shared.contains(file) || k_.d.cache.file_lock(file) == LockMode::kShared))
    return true;
  const FamilyState* fam = k_.d.cache.find_family(file.family());
  return fam && fam->peers.is_open(file);
}

std::optional<std::uint64_t> KernelCoherence::cached_size(Ino file) const {
  const InodeRef inode = k_.d.cache.find_file(file);
  return inode ? std::optional(inode->size()) : std::nullopt;
}

void KernelCoherence::note_opened(const InodeState& file,
                                  std::optional<std::uint64_t> size_at_arrival) {
  if (size_at_arrival != file.size()) k_.sizes.note_unknown(file.ino);
  if (k_.d.opens.has_writers(file.ino) && (k_.attributes.size_is_older_than_lock(file.ino) ||
                                           k_.d.cache.is_changed_by_peers(file.ino.family())))
    k_.sizes.doubt_first_write(file.ino);
}

bool KernelCoherence::has_current_size(Ino file) const { return k_.sizes.is_current(file); }

void KernelCoherence::learn_growth(const Attr& file) {
  if (const InodeRef locked = k_.d.cache.find_locked(file.ino))
    k_.sizes.refresh(locked);
  else if (!k_.sizes.has_at_least(file.ino, file.size))  // announcements can overtake each other
    k_.sizes.refresh(file, rt::now());
}

void KernelCoherence::note_size_unknown(Ino file) { k_.sizes.note_unknown(file); }

void KernelCoherence::refresh_size(const InodeRef& file) {
  const auto kept = k_.d.locks.reserve({{file->ino.family()}});
  k_.sizes.refresh(file);
}

void KernelCoherence::note_closing(Ino file) {
  if (const InodeRef inode = k_.d.cache.find_file(file)) k_.shared.note_closing(*inode);
  if (k_.d.opens.info(file)->user_handles > 1) return;
  k_.split_writes.forget(file);
  k_.sizes.note_closed(file);
}

void KernelCoherence::note_mappable(Ino file, bool writable) {
  if (writable) return k_.holes.note_mappable(file);
  k_.holes.forget(file);
  k_.buffers.forget(file);
}

void KernelCoherence::note_handle_used(Ino file, Handle handle) {
  if (FamilyState* fam = k_.d.cache.find_family(file.family()))
    CachedReplies::confirm_created(*fam, handle);
}

void KernelCoherence::note_no_write_in_progress(Ino file) { k_.split_appends.end(file); }

void KernelCoherence::wait_for_refused_pages(Ino file) { k_.refused.wait(file); }

Result<void> KernelCoherence::take_write_error(Ino file, Handle handle) {
  return k_.refused.take_error(file, handle);
}

Result<void> KernelCoherence::prepare_fsync(Ino file, Handle handle) {
  ETCFS_CHECK(take_write_error(file, handle));
  k_.gate.wait_for_end(file);
  return {};
}

void KernelCoherence::wait_for_release(Ino file) { k_.gate.wait_for_end(file); }

// Without a view of the caller, only a truncate that follows a refusal is suspect. With the right
// size in the kernel, it removes no more than the failed call has added.
KernelCoherence::Truncater KernelCoherence::truncater(const Caller& caller, Ino file,
                                                      const SetAttr& sent) {
  const InodeRef locked = k_.d.cache.find_locked(file);
  const bool stale =
      !locked || k_.sizes.may_be_stale(file) || k_.d.cache.is_changed_by_peers(file.family());
  // The kernel would have sent the size that the file has.
  if (!stale && !sent.after_failed_write && *sent.size != locked->size())
    return Truncater::kProgram;
  const bool suspect = sent.after_failed_write && stale;
  const std::optional<bool> by_kernel = k_.d.kernel.truncates_after_write(caller.pid);
  if (by_kernel) return *by_kernel ? Truncater::kKernel : Truncater::kProgram;
  return suspect ? Truncater::kEither : Truncater::kProgram;
}

std::optional<std::uint64_t> KernelCoherence::size_without_failed_call(Ino file,
                                                                       const SetAttr& sent) const {
  const InodeRef inode = k_.d.cache.find_file(file);
  if (!inode || k_.d.cache.is_changed_by_peers(file.family())) return std::nullopt;
  return k_.split_writes.size_without_call(file, sent.handle, *sent.size, inode->size());
}

void KernelCoherence::before_truncate(InodeState& file, std::uint64_t size) {
  k_.copies.before_truncate(file, size);
}

void KernelCoherence::before_growth(InodeState& file, std::uint64_t size) {
  k_.copies.before_growth(file, size);
}

// Recent kernels start the writeback of a FUSE mount's mapped pages before SYNCFS but do not wait
// for it.
void KernelCoherence::write_back_mappings() {
  std::set<Ino> files;
  for (const auto& [handle, file] : k_.d.opens.handles()) {
    if (!may_map_writable(file.flags)) continue;
    if (k_.d.cache.find_file(file.ino) || k_.copies.is_inherited(file.ino)) files.insert(file.ino);
  }
  if (!files.empty()) clean_pages(k_, {files.begin(), files.end()});
}

// Without the exclusive lock the kernel has no dirty page.
void KernelCoherence::write_back_mappings(Ino file) {
  if (!k_.d.opens.may_be_mapped_writable(file)) return;
  const InodeRef inode = k_.d.cache.find_file(file);
  if (inode && k_.copies.may_have_pages(*inode)) k_.pages.launder({file});
}

void KernelCoherence::write_back_mappings(Ino file, std::uint64_t offset, std::uint64_t length) {
  k_.pages.invalidate_touched(file, offset, length);
}

void KernelCoherence::clean_mappings(Ino file) {
  const InodeRef inode = k_.d.cache.find_file(file);
  if (inode ? k_.copies.may_have_pages(*inode) : k_.copies.is_inherited(file))
    clean_pages(k_, {file});
}

bool KernelCoherence::frees_holes_for(Ino file, Reason failure, unsigned attempt) {
  constexpr unsigned kAttempts = 4;
  return (failure == Reason::kNoSpace || failure == Reason::kQuota) && attempt < kAttempts &&
         k_.holes.evict(file);
}

// --- References

void KernelCoherence::add_reference(Ino ino, Ino parent) {
  k_.references.add(ino, parent, rt::now());
}

void KernelCoherence::forget(Ino ino, std::uint64_t lookups) {
  k_.references.forget(ino, lookups);
  k_.retainer.on_forget(ino);
  if (k_.references.find(ino)) return;
  k_.copies.forget_unlocked_acl(ino);
  k_.attributes.forget(ino);
}

std::optional<Ino> KernelCoherence::known_parent(Ino ino) const {
  const KernelReferences::Reference* reference = k_.references.find(ino);
  return reference ? std::optional(reference->parent) : std::nullopt;
}

bool KernelCoherence::may_use(Ino ino) { return k_.retainer.may_use(ino); }

bool KernelCoherence::retain(Ino file) { return k_.retainer.protect(file); }

void KernelCoherence::note_last_unlink(const InodeState& file) {
  k_.d.kernel.expect_eviction(file.ino, file.size());
}

void KernelCoherence::await_forget() { k_.retainer.await_forget(); }

void KernelCoherence::prune(std::vector<Ino> idle) { k_.d.kernel.prune(std::move(idle)); }

void KernelCoherence::evict(const std::vector<InodeRef>& sorted) {
  std::vector<Ino> inodes;
  inodes.reserve(sorted.size());
  for (const InodeRef& file : sorted) inodes.push_back(file->ino);
  k_.retainer.evict_idle(std::move(inodes));
  // An invalidation could overtake a reply for any other file.
  std::vector<InodeRef> idle;
  for (const InodeRef& file : sorted)
    if (KernelCopies::has_copies(*file) && !file->gone() && !file->used_within(kReplySlack) &&
        !k_.d.opens.is_open(file->ino) && k_.retainer.is_idle(file->ino))
      idle.push_back(file);
  k_.copies.invalidate(idle);
}

bool KernelCoherence::let_go(InodeState& file) {
  if (KernelCopies::has_copies(file) || k_.copies.may_have_pages(file) ||
      !k_.retainer.is_idle(file.ino))
    return false;
  k_.copies.invalidate_acl(file);
  k_.references.note_uncached(file.ino);
  return true;
}

bool KernelCoherence::has_cached_pages(const InodeState& file) {
  return KernelCopies::has_pages(file);
}

void KernelCoherence::announce_orphan(const InodeState& file, Time deadline) {
  k_.d.kernel.teach_size(file.ino, file.size(), deadline);
}

// --- Locks

void KernelCoherence::note_loaded(InodeState& inode) {
  if (k_.copies.is_inherited(inode.ino)) k_.attributes.note_unknown(inode.ino);
  k_.copies.note_loaded(inode);
  k_.attributes.note_loaded(inode.ino);
  if (k_.copies.is_inherited(inode.ino)) k_.holes.note_inherited(inode.ino);
}

std::uint64_t KernelCoherence::bytes_lost_by_sharing(const InodeState& file) const {
  return k_.d.opens.may_be_mapped_writable(file.ino) ? KernelCopies::cached_bytes(file) : 0;
}

void KernelCoherence::revoke(FamilyState& fam, const LockRelease& release, DirtyFiles& dirty) {
  ReleaseGate::begin(fam);
  k_.inherited.invalidate_family(fam.family, !release.lowered.none());
  k_.gate.revoke(fam, release, dirty);
  const FileModes released =
      FileModes::combine(release.lowered, release.keep.files, [](LockMode lowered, LockMode kept) {
        return kept == LockMode::kNone ? lowered : LockMode::kNone;
      });
  rt::Pacer pacer;
  for (const meta::FileRange& range : released.ranges())
    while (k_.references.unlock_uncached(Ino(fam.family, range.first), Ino(fam.family, range.last)))
      pacer.step(1);
}

void KernelCoherence::note_released(FamilyState& fam, const LockRelease& release) {
  if (release.keep.names == LockMode::kNone) {
    KernelCopies::take_listing(fam);
    CachedReplies::forget_names(fam);
  }
  if (release.drops_files())
    for (const InodeRef& file : fam.files.concerned_by(release)) {
      if (release.keep.files.at(file->ino.index()) == LockMode::kNone)
        k_.sizes.note_unlocked(*file);
      if (!release.lowers(file->ino)) continue;
      k_.shared.note_lowered(*file);
      k_.split_writes.forget(file->ino);
      k_.holes.forget(file->ino);
    }
  k_.gate.end(fam);
}

// --- The mount

void KernelCoherence::run_retainer() { k_.retainer.run(); }

void KernelCoherence::run_suspensions() {
  k_.d.lease.run([this] { k_.copies.invalidate_all(); });
}

void KernelCoherence::stop() {
  k_.retainer.stop();
  k_.holes.stop();
}

void KernelCoherence::on_fenced() {
  k_.gate.wake();
  k_.pending.notify();
}

void KernelCoherence::abandon() {
  k_.copies.abandon();
  for (const Ino ino : k_.d.opens.files()) k_.d.kernel.break_leases(ino, /*writes=*/true);
  // The next epoch starts without locks, and inherits only handles.
  std::vector<Ino> files;
  for (const auto& [f, fam] : k_.d.cache.families())
    for (const auto& [index, inode] : fam->files.all()) files.push_back(inode->ino);
  k_.retainer.protect_unlocked(std::move(files));
}

void KernelCoherence::keep_locked(const ParkedRequest& request) {
  k_.pending.add(
      request.write ? PendingIo::kWrite : PendingIo::kRead, request.ino,
      {.begin = request.offset, .end = request.offset + request.size, .direct = request.direct});
}

void KernelCoherence::inherit(const Legacy& legacy) {
  k_.stale_names.inherit(legacy.stale_names_until);
  for (const Ino ino : legacy.pages) inherit_pages(ino);
  for (const OpenDescriptor& open : legacy.open)
    if (may_map_writable(open.flags)) k_.buffers.note_dropped(open.ino);
}

void KernelCoherence::inherit_retained(Ino file, Handle handle) { k_.retainer.adopt(file, handle); }

void KernelCoherence::inherit_pages(Ino file) { k_.copies.note_inherited(file); }

void KernelCoherence::invalidate_inherited(Family family) {
  k_.inherited.invalidate_family(family, /*files=*/true);
}

void KernelCoherence::invalidate_inherited_pages() {
  k_.inherited.invalidate_pages(k_.copies.inherited());
}

}  // namespace etcfs::fs
