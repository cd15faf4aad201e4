#include "fs/kernel/kernel_copies.h"

#include <unistd.h>

#include <algorithm>
#include <string_view>
#include <utility>

namespace etcfs::fs {
namespace {

// The index of the largest page or folio that could hold this byte. The last index has all the
// rest.
std::uint32_t largest_page_of(std::uint64_t offset) {
  constexpr std::uint64_t kLargestPage = 64 * kKiB;
  return static_cast<std::uint32_t>(std::min<std::uint64_t>(offset / kLargestPage, UINT32_MAX - 1));
}

}  // namespace

// Every invalidation clears the mark before the pages are gone.
bool KernelCopies::may_have_unmarked_pages(Ino ino) const {
  return is_inherited(ino) || d_.pages.is_invalidating(ino);
}

bool KernelCopies::may_have_pages(const InodeState& file, std::uint64_t offset) const {
  return (has_pages(file) && largest_page_of(offset) < file.kernel.reach_) ||
         may_have_unmarked_pages(file.ino);
}

void KernelCopies::note_pages(InodeState& inode) { note_pages(inode, UINT64_MAX, 0); }

void KernelCopies::note_pages(InodeState& inode, std::uint64_t offset, std::uint64_t bytes) {
  inode.kernel.reach_ = std::max(inode.kernel.reach_, largest_page_of(offset + bytes) + 1);
  inode.kernel.blocks_ = static_cast<std::uint32_t>(
      std::min<std::uint64_t>(inode.kernel.blocks_ + blocks_of(bytes), UINT32_MAX));
  inode.kernel.pages_ = true;
  if (d_.lease.suspended()) d_.lease.invalidate_again();
  journal(inode);
}

void KernelCopies::note_read(InodeState& file, std::uint64_t offset, std::uint64_t end) {
  note_pages(file, offset, end - offset);
  if (end > file.size() - file.size() % kBlockBytes) file.kernel.tail_ = true;
}

bool KernelCopies::is_without_pages(Ino ino, const InodeState* file) const {
  return !(file && has_pages(*file)) && running_ == 0 && !may_have_unmarked_pages(ino) &&
         !d_.cache.is_releasing(ino.family());
}

bool KernelCopies::take_copies(InodeState& file) {
  const bool had = has_copies(file);
  file.kernel.pages_ = file.kernel.attributes_ = false;
  file.kernel.blocks_ = file.kernel.reach_ = 0;
  return had;
}

void KernelCopies::before_growth(InodeState& file, std::uint64_t size) {
  if (size > file.size() && std::exchange(file.kernel.tail_, false)) d_.pages.invalidate_tail(file);
}

void KernelCopies::before_truncate(InodeState& file, std::uint64_t size) {
  before_growth(file, size);
  if (size < file.size() && may_have_pages(file)) file.kernel.tail_ = true;
}

bool KernelCopies::reuses_listing(FamilyState& dir) {
  return dir.kernel.listing.open(
      {dir.dir()->rec().next_cookie, dir.names.entries().size()}, [&dir] {
        ListingCache::Layout layout(static_cast<std::size_t>(::getpagesize()));
        for (const std::string_view dots : {".", ".."}) layout.add(dots.size());
        for (const auto& [cookie, entry] : dir.names.in_order()) layout.add(entry->first.size());
        return layout;
      });
}

void KernelCopies::note_acl(InodeState& inode) {
  inode.kernel.acl_ = true;
  journal(inode);
}

void KernelCopies::invalidate_acl(InodeState& inode) {
  if (std::exchange(inode.kernel.acl_, false)) d_.kernel.invalidate_attributes(inode.ino);
}

void KernelCopies::note_unlocked_acl(Ino ino) {
  unlocked_acls_[ino].put(d_.memory, MemoryFile::Table::kPages, {ino.v});
}

void KernelCopies::note_loaded(InodeState& inode) {
  inode.kernel.tail_ = is_inherited(inode.ino);
  if (unlocked_acls_.erase(inode.ino) > 0 || is_inherited(inode.ino))
    d_.kernel.invalidate_attributes(inode.ino);
}

void KernelCopies::note_inherited(Ino ino) {
  inherited_[ino].put(d_.memory, MemoryFile::Table::kPages, {ino.v});
}

std::vector<Ino> KernelCopies::inherited() const {
  std::vector<Ino> out;
  for (const auto& [ino, record] : inherited_) out.push_back(ino);
  return out;
}

std::vector<Ino> KernelCopies::inherited(Family f) const {
  std::vector<Ino> out;
  for (auto it = inherited_.lower_bound(Ino(f, 0));
       it != inherited_.end() && it->first.family() == f; ++it)
    out.push_back(it->first);
  return out;
}

void KernelCopies::invalidate_all() {
  const InvalidationScope in_progress(d_.pending, running_);
  while (d_.lease.kernel_must_be_empty()) {
    const std::vector<Ino> previous = inherited();
    std::vector<Ino> files = previous, listings;
    for (auto& [f, fam] : d_.cache.families()) {
      if (fam->dir()) invalidate_acl(*fam->dir());
      for (auto& [index, inode] : fam->files.all()) {
        invalidate_acl(*inode);
        if (has_pages(*inode) && take_copies(*inode)) files.push_back(inode->ino);
      }
      if (take_listing(*fam)) listings.push_back(Ino(f, 0));
    }
    if (files.empty() && listings.empty()) return;
    std::sort(files.begin(), files.end());
    files.erase(std::unique(files.begin(), files.end()), files.end());
    std::sort(listings.begin(), listings.end());
    if (!files.empty()) d_.pages.invalidate(files);
    d_.kernel.invalidate_all(std::move(listings));
    // A restarted process needs these records until the invalidation has ended.
    for (Ino ino : previous) inherited_.erase(ino);
  }
}

void KernelCopies::invalidate(const std::vector<InodeRef>& sorted) {
  const InvalidationScope in_progress(d_.pending, running_);
  std::vector<Ino> files;
  for (const InodeRef& file : sorted)
    if (take_copies(*file)) files.push_back(file->ino);
  if (!files.empty()) d_.pages.invalidate(files);
}

void KernelCopies::wait_until_idle() {
  d_.pending.wait([this] { return running_ == 0; });
}

void KernelCopies::abandon() {
  d_.lease.suspend_after_fence();
  invalidate_all();
  d_.pending.wait([this] { return !d_.pages.busy() && running_ == 0; });
}

void KernelCopies::invalidate_in_background(Ino ino) {
  if (!ino.is_directory()) d_.sizes.note_unknown(ino);
  d_.kernel.invalidate_attributes(ino);
  if (!d_.lifecycle.stopping()) d_.lifecycle.spawn([this, ino] { d_.pages.launder({ino}); });
}

void KernelCopies::journal(InodeState& inode) {
  if (!inode.kernel.journaled_)
    inode.kernel.journaled_.put(d_.memory, MemoryFile::Table::kPages, {inode.ino.v});
}

}  // namespace etcfs::fs
