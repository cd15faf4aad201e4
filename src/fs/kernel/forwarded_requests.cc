// The kernel's side of forwarded operations (docs/architecture/forwarding.md).
#include <utility>

#include "fs/kernel/coherence.h"
#include "fs/kernel/parts.h"

namespace etcfs::fs {

// --- The sender

bool KernelCoherence::has_stale_names(Family directory) const {
  return k_.stale_names.contains(directory);
}

bool KernelCoherence::accept_forwarded(const Attr& attributes, Time asked_at) {
  return attributes.ino.is_directory() || k_.sizes.refresh(attributes, asked_at);
}

void KernelCoherence::note_forwarded_acl(Ino ino) { k_.copies.note_unlocked_acl(ino); }

void KernelCoherence::note_forwarded_open(Ino file, std::optional<std::uint64_t> size) {
  k_.sizes.note_opened(file, size);
}

void KernelCoherence::note_forwarded_size(const Attr& file) {
  if (!file.ino.is_directory()) k_.sizes.note_told(file.ino, file.size);
}

void KernelCoherence::break_leases(Ino file, bool writes) {
  if (k_.d.opens.open_by_user(file)) k_.d.kernel.break_leases(file, writes);
}

void KernelCoherence::retain_unlocked(std::vector<Ino> files) {
  k_.retainer.protect_unlocked(std::move(files));
}

Entry KernelCoherence::Lookup::reply_forwarded(const Attr& attributes) {
  const InodeRef locked = k_.d.cache.find_locked(attributes.ino);
  if (!attributes.ino.is_directory() && !(locked && locked->size() == attributes.size))
    k_.sizes.note_told(attributes.ino, attributes.size);
  return finish({attributes.ino, attributes});
}

// Without the lock, the pages of a buffered write must not stay.
void KernelCoherence::Write::prepare_forwarding() {
  if (buffered() && !hidden_) hide_pages();
}

void KernelCoherence::Write::complete_forwarded(std::uint64_t stored_at) {
  if (stored_at == w_.offset)
    k_.sizes.note_grown(ino_, stored_at + w_.data.size());
  else
    k_.sizes.note_unknown(ino_);
  // This node may have had the lock since, and the kernel applies the write to what it has cached.
  if (k_.d.cache.file_lock(ino_) != LockMode::kNone) k_.d.kernel.invalidate_attributes(ino_);
}

// --- The node that executes them

void KernelCoherence::before_forwarded_read(const InodeState& file, std::uint64_t offset,
                                            std::uint64_t length) {
  if (length > 0 && k_.d.opens.may_be_mapped_writable(file.ino) && k_.copies.may_have_pages(file))
    k_.pages.invalidate_touched(file.ino, offset, length);
}

bool KernelCoherence::may_cache_names(const FamilyState& dir) {
  return rt::now() < CachedReplies::names_until(dir);
}

// The kernel keeps its entry of the file, which must not count as a use.
void KernelCoherence::before_forwarded_removal(Ino file) { k_.references.note_unlocked(file); }

KernelCoherence::Write::Write(KernelCoherence& kernel, Ino ino, const WriteRequest& request)
    : k_(kernel.k_),
      ino_(ino),
      handle_(0),
      w_(request),
      direct_(true),
      transfer_(k_.d.opens, ino) {}

// The kernel orders a local buffered write with local direct ones, but not with this one. Its pages
// may have arrived after prepare().
bool KernelCoherence::Write::complete_for_sender(const InodeRef& file, std::uint64_t stored_at,
                                                 bool resized,
                                                 const std::function<void()>& on_stall) {
  if (resized) k_.sizes.note_unknown(ino_);
  if (!k_.copies.may_have_pages(*file) && !k_.d.opens.has_cached_writers(ino_)) return false;
  k_.pages.invalidate_touched(ino_, stored_at, w_.data.size(), on_stall);
  // Any page may lead its reader beyond the old end. Without pages, the next READ teaches the size.
  const bool refreshes = resized && k_.d.opens.is_open(ino_);
  if (resized && !(refreshes && k_.sizes.refresh(file)))
    k_.pages.invalidate_touched(ino_, 0, file->size(), on_stall);
  return refreshes;
}

}  // namespace etcfs::fs
