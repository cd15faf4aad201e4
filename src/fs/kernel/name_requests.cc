// The kernel's side of GETATTR, LOOKUP and RENAME.
#include <string>
#include <utility>

#include "fs/kernel/coherence.h"
#include "fs/kernel/parts.h"

namespace etcfs::fs {

Result<void> KernelCoherence::Getattr::admit() const {
  if (ino_.is_directory() && kernel_.could_reach_stale_names(ino_)) return Reason::kWouldBlock;
  return {};
}

bool KernelCoherence::Getattr::accepts_unlocked(const InodeState& inode) const {
  return !k_.attributes.need_lock(ino_, inode.rec());
}

Result<AttrReply> KernelCoherence::Getattr::reply(const InodeRef& inode) {
  if (inode->gone() || kept_ ||
      (k_.sizes.is_current(ino_) && k_.attributes.has_permissions(ino_, inode->rec())))
    return k_.replies.getattr_reply(*inode);
  changed_ = inode;
  return Reason::kWouldBlock;
}

void KernelCoherence::Getattr::wait() {
  if (!changed_) return (void)kernel_.wait_for_stale_names(ino_);
  kept_ = k_.d.locks.reserve({{ino_.family()}});
  const InodeRef inode = std::exchange(changed_, nullptr);
  const bool has_size = k_.sizes.is_current(ino_) || k_.sizes.refresh(inode);
  if (!k_.attributes.has_permissions(ino_, inode->rec()))
    k_.attributes.refresh_permissions(ino_, inode->rec());
  else if (has_size)
    kept_.reset();
}

KernelCoherence::Lookup::Lookup(KernelCoherence& kernel, std::int32_t thread, Ino parent,
                                std::string_view name)
    : k_(kernel.k_), thread_(thread), asked_{parent, std::string(name)} {
  k_.found_names.asks(thread_, asked_, begin_);
}

Result<std::vector<FoundNames::Name>> KernelCoherence::Lookup::other_names(Ino target) {
  std::vector<Name> others = k_.found_names.others(thread_, asked_, target, begin_);
  // Only an earlier process or epoch knew where the kernel has a directory without a reference.
  moved_ = target.is_directory() &&
           (k_.references.find(target) ? k_.references.cached_elsewhere(target, asked_.directory)
                                       : k_.d.kernel.has_inode(target));
  needs_step_ = !step_ && (moved_ || !others.empty());
  if (needs_step_) return Reason::kWouldBlock;
  const bool may_be_operand = step_ == LookupStep::kRevalidation || step_ == LookupStep::kLookup ||
                              step_ == LookupStep::kUnknown;
  if (!may_be_operand) others.clear();
  return others;
}

Result<void> KernelCoherence::Lookup::note_name_gone() {
  // A failed revalidation only makes the kernel look the name up.
  if (step_ == LookupStep::kRevalidation) return Reason::kStale;
  found_twice_ = k_.second_walks.is_second_walk(thread_, begin_);
  if (found_twice_) return {};
  k_.second_walks.note_retry(thread_, rt::now());
  return Reason::kStale;
}

bool KernelCoherence::Lookup::only_inspects() const { return k_.d.kernel.only_inspects(thread_); }

Entry KernelCoherence::Lookup::reply(FamilyState& dir, const DirEntry& entry,
                                     const InodeRef& inode) {
  // The substitute of a damaged inode: the kernel sends UNLINK and RENAME only after a LOOKUP. Or
  // the answer to a query: the next call may keep a reference, and so must send its own LOOKUP.
  if (inode->gone()) return {entry.ino, k_.replies.reply_of(*inode).attr};
  return finish(k_.replies.entry_of(dir, entry, inode));
}

Entry KernelCoherence::Lookup::reply_unlocked(FamilyState& dir, const DirEntry& entry,
                                              const meta::Inode& record) {
  Entry reply = k_.replies.entry_of(dir, entry, nullptr);
  reply.attr.mode = record.mode;
  reply.attr.uid = record.uid;
  reply.attr.gid = record.gid;
  return finish(reply);
}

Entry KernelCoherence::Lookup::finish(Entry reply) {
  // The kernel fails with ESTALE if it cannot move its entry of a directory at once. It never can
  // within a rename between two directories, or while another thread is in one.
  const bool for_rename = found_twice_ || (moved_ && step_ == LookupStep::kLookup);
  if (for_rename) k_.second_walks.note_stand_in(thread_, reply.ino, rt::now());
  reply.stand_in = for_rename;
  if (!for_rename && moved_ && step_ == LookupStep::kInspection) {
    reply.stand_in = k_.second_walks.inspects_again(thread_, asked_, rt::now());
    if (!reply.stand_in) k_.references.note_found_elsewhere(reply.ino);
  }
  if (reply.stand_in) reply.entry_timeout = reply.attr_timeout = Nanos{0};
  k_.found_names.told(thread_, asked_, reply.ino, reply.entry_timeout.count() > 0, rt::now());
  return reply;
}

// Waits about a second at most until the thread sleeps in the kernel. A thread that awaits a reply
// sleeps at once, unless it was preempted.
bool KernelCoherence::Lookup::wait() {
  constexpr Nanos kFirstPause = 100us, kMaxPause = 250ms;
  if (!std::exchange(needs_step_, false)) return false;
  for (Nanos pause = kFirstPause; pause < kMaxPause; pause += pause / 4) {
    step_ = k_.d.kernel.lookup_step(thread_);
    if (step_) break;
    rt::sleep_for(pause);
  }
  if (!step_) step_ = LookupStep::kPath;  // not known: nothing is concluded from it
  if (step_ == LookupStep::kNone || step_ == LookupStep::kInspection) {
    k_.found_names.ended(thread_);
    k_.second_walks.end_rename(thread_);
  }
  return true;
}

KernelCoherence::Rename::Rename(KernelCoherence& kernel, std::int32_t thread,
                                const RenameRequest& request)
    : k_(kernel.k_),
      request_(request),
      found_(k_.found_names.ended(thread)),
      stand_ins_(k_.second_walks.end_rename(thread)) {}

Result<void> KernelCoherence::Rename::admit() {
  const Place &from = request_.from, &to = request_.to;
  if (rt::now() < followed_until_ && k_.stale_names.latest_timeout() <= followed_until_) return {};
  for (const Family directory : {from.parent.family(), to.parent.family()})
    if (k_.stale_names.contains(directory)) stale_ = directory;
  if (stale_ && from.parent == to.parent && k_.stale_names.note_moved_to(*stale_, from.name) &&
      k_.stale_names.note_moved_to(*stale_, to.name))
    stale_.reset();
  return stale_ ? Reason::kWouldBlock : Result<void>{};
}

void KernelCoherence::Rename::note_moved(FamilyState& dir, std::string_view name,
                                         const DirEntry& source) {
  CachedReplies::note_moved(dir, name, source);
  const bool to_target = dir.dir()->ino == request_.to.parent;
  const Place& origin = to_target ? request_.from : request_.to;
  if (source.ino.is_directory())
    k_.references.note_renamed(source.ino, origin.parent, dir.dir()->ino);
  if (origin.parent == dir.dir()->ino) return;
  // The kernel moves what it has found, which may be a stand-in or have been replaced since.
  for (const Ino found :
       k_.found_names.unprotected({origin.parent, std::string(origin.name)}, found_))
    for (const Ino ino : {found, source.ino}) k_.references.note_misplaced(ino);
}

// The kernel has updated the attributes of a stand-in instead.
void KernelCoherence::Rename::finish() {
  for (const Ino ino : stand_ins_) k_.d.kernel.invalidate_attributes(ino);
}

bool KernelCoherence::Rename::wait() {
  if (!stale_) return false;
  const Family directory = *std::exchange(stale_, std::nullopt);
  if (k_.d.kernel.can_expire_names() && !k_.d.lifecycle.stopping() &&
      rt::now() < k_.stale_names.latest_timeout())
    followed_until_ = k_.cached.expire_after_rename(request_.from, request_.to);
  else
    k_.stale_names.wait(directory);
  return true;
}

}  // namespace etcfs::fs
