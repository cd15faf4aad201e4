#include "fs/kernel/forwarding_coherence.h"

#include <utility>

#include "fs/kernel/parts.h"

namespace etcfs::fs {

// --- On the sender

bool ForwardingCoherence::accept_forwarded(const Attr& attributes, Time asked_at) {
  if (attributes.ino.is_directory()) return !could_reach_stale_names(attributes.ino);
  return !k_.attributes.need_lock(attributes.ino, attributes) &&
         k_.sizes.refresh(attributes, asked_at);
}

bool ForwardingCoherence::only_checks_permissions() const {
  const RequestContext* context = RequestContext::current();
  return context && k_.d.kernel.only_checks_permissions(context->thread());
}

void ForwardingCoherence::note_forwarded_acl(Ino ino) { k_.copies.note_unlocked_acl(ino); }

void ForwardingCoherence::note_forwarded_open(Ino file, std::optional<std::uint64_t> size) {
  k_.sizes.note_opened(file, size);
}

void ForwardingCoherence::note_forwarded_size(const Attr& file) {
  if (!file.ino.is_directory()) k_.sizes.note_told(file.ino, file.size);
}

void ForwardingCoherence::break_leases(Ino file, bool writes) {
  if (k_.d.opens.open_by_user(file)) k_.d.kernel.break_leases(file, writes);
}

void ForwardingCoherence::retain_unlocked(std::vector<Ino> files) {
  k_.retainer.protect_unlocked(std::move(files));
}

Entry ForwardingCoherence::reply_found(Lookup& request, const Attr& attributes) {
  const InodeRef locked = k_.d.cache.find_locked(attributes.ino);
  if (!attributes.ino.is_directory() && !(locked && locked->size() == attributes.size))
    k_.sizes.note_told(attributes.ino, attributes.size);
  return request.finish({attributes.ino, attributes});
}

void ForwardingCoherence::after_sending(const Write& request, std::uint64_t stored_at) {
  k_.sizes.note_write(request.ino_, request.w_.offset + request.w_.data.size());
  if (stored_at == request.w_.offset)
    k_.sizes.note_grown(request.ino_, stored_at + request.w_.data.size());
  else
    k_.sizes.note_unknown(request.ino_, request.w_.offset + request.w_.data.size());
  // This node may have had the lock since, and the kernel applies the write to what it has cached.
  if (k_.d.cache.file_lock(request.ino_) != LockMode::kNone)
    k_.d.kernel.invalidate_attributes(request.ino_);
}

// --- On the serving node

// The kernel orders a local buffered write with local direct ones, but not with this one. Its pages
// may have arrived after prepare().
bool ForwardingCoherence::complete_for_sender(const Write& request, const InodeRef& file,
                                              std::uint64_t stored_at, bool resized,
                                              const std::function<void()>& on_stall) {
  k_.split_writes.forget(request.ino_);
  if (resized) k_.sizes.note_unknown(request.ino_, request.old_size_);
  if (!k_.copies.may_have_pages(*file) && !k_.d.opens.has_cached_writers(request.ino_)) {
    const bool followed = resized && k_.d.opens.has_readers(request.ino_);
    if (followed) k_.sizes.refresh(file);
    return followed;
  }
  k_.pages.invalidate_touched(request.ino_, stored_at, request.w_.data.size(), on_stall);
  // Any page may lead its reader beyond the old end.
  const bool refreshes = resized && k_.d.opens.is_open(request.ino_);
  if (resized && !(refreshes && k_.sizes.refresh(file)))
    k_.pages.invalidate_touched(request.ino_, 0, file->size(), on_stall);
  return refreshes;
}

void ForwardingCoherence::before_forwarded_read(const InodeState& file, std::uint64_t offset,
                                                std::uint64_t length) {
  if (length > 0 && k_.d.opens.may_be_mapped_writable(file.ino) && k_.copies.may_have_pages(file))
    k_.pages.invalidate_touched(file.ino, offset, length);
}

bool ForwardingCoherence::may_split_append(Ino file) const {
  return k_.d.opens.has_cached_writers(file) || k_.split_appends.expects_more(file);
}

bool ForwardingCoherence::may_cache_names(const FamilyState& dir) {
  return rt::now() < CachedReplies::names_until(dir);
}

// The kernel keeps its entry of the file, which must not count as a use.
void ForwardingCoherence::before_forwarded_removal(Ino file) { k_.references.note_unlocked(file); }

void ForwardingCoherence::after_forwarded_chmod(InodeState& directory) {
  k_.copies.invalidate_acl(directory);
}

}  // namespace etcfs::fs
