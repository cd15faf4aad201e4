// Giving a family up (design sections 5 and 7). The order: zero timeouts; names expired or run out;
// the directory's attributes and listing; the files' attributes and pages, again while anything was
// answered in the meantime; close, atomically with that test; running operations end; dirty data
// goes out; then the lock service appends the release step with what others must know.
//
// After close no READ is answered (it starts again and waits for the lock), and a WRITE that was
// under way drops the pages it handed to the kernel before it is answered (Filesystem::write), so
// nothing can be cached behind the pass.
#include <algorithm>
#include <utility>

#include "base/log.h"
#include "fs/core/core.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

Core::Leaving Core::leaving(const FamilyState& fam, const FileModes& keep) const {
  Leaving out;
  const FileModes& have = d.locks.usable(fam.family).files;
  for (const auto& [index, inode] : fam.files) {
    const LockMode stays = keep.at(index), had = fam.closed.at(index) != LockMode::kNone
                                                     ? LockMode::kExclusive
                                                     : have.at(index);
    if (stays == LockMode::kNone)
      out.going.push_back(inode);
    else if (stays < had)
      out.to_shared.push_back(inode);
  }
  return out;
}

// Nothing of them is in the kernel that must not stay: drop_file_pages() clears the marks before it
// begins, and every answer that lets the kernel keep something sets them again.
bool Core::clean(const Leaving& files) {
  const auto marked = [](const InodeRef& i) { return i->kernel_pages || i->kernel_attrs; };
  return std::none_of(files.going.begin(), files.going.end(), marked) &&
         std::none_of(files.to_shared.begin(), files.to_shared.end(), [&](const InodeRef& i) {
           return this->opens.has_writers(i->ino) && marked(i);
         });
}

bool Core::Leaving::pinned() const {
  const auto any = [](const std::vector<InodeRef>& list, std::uint32_t InodeState::*pins) {
    return std::any_of(list.begin(), list.end(), [&](const auto& i) { return (*i).*pins > 0; });
  };
  return any(going, &InodeState::pins) || any(to_shared, &InodeState::writer_pins);
}

void Core::flush_files(const Leaving& files) {
  std::vector<InodeRef> dirty;
  for (const auto* list : {&files.going, &files.to_shared})
    for (const InodeRef& inode : *list)
      if (inode->is_regular() && io.is_dirty(*inode)) dirty.push_back(inode);
  // Together: one flush of the device for all. What is left is asked for one by one, to learn whose
  // error it is, which may be one of before.
  (void)io.flush_many(dirty);
  for (auto& inode : dirty)
    if (!io.flush(inode)) this->opens.note_write_error(inode->ino);
}

// What the last write-back before a release could not write is lost, loudly: to write it later,
// under a weaker lock or none, would be to write into what others may have made of it since.
void Core::drop_unwritten(const Leaving& files) {
  std::vector<Ino> lost;
  for (const auto* list : {&files.going, &files.to_shared})
    for (const InodeRef& inode : *list) {
      if (!inode->is_regular() || !io.is_dirty(*inode)) continue;
      io.discard_unwritten(*inode);
      this->opens.note_loss(inode->ino);
      lost.push_back(inode->ino);
    }
  if (lost.empty()) return;
  if (d.stream.fenced() && d.losses)
    ETCFS_LOG_ERROR("unsynced data was lost: this node was fenced during a lock release",
                    log::field("files", lost.size()));
  if (!d.stream.fenced())
    ETCFS_LOG_ERROR("what could not be written is lost: others have asked for the files",
                    log::field("files", lost.size()), log::field("ino", lost.front().v));
  std::sort(lost.begin(), lost.end());
  this->pages.invalidate(lost);
}

void Core::pass_over_files(FamilyState& fam, const FileModes& keep) {
  for (fam.passes = 0;; fam.passes++) {
    const Leaving files = leaving(fam, keep);
    drop_file_pages(files);
    flush_files(files);
    this->copies.wait_until_idle();
    if (clean(leaving(fam, keep))) return;  // also those born or opened meanwhile
  }
}

std::vector<meta::Mutation> Core::prepare_release(Family f, const LockModes& keep) {
  FamilyState* fam = this->cache.find_family(f);
  if (!fam) {
    d.locks.close(f, keep);
    return {};
  }
  const LockModes have = d.locks.usable(f);
  this->release_gate.begin(*fam, keep);
  const bool names_go = have.names != LockMode::kNone && keep.names == LockMode::kNone;
  const FileModes lost = FileModes::combine(have.files, keep.files, [](LockMode h, LockMode k) {
    return k < h ? LockMode::kExclusive : LockMode::kNone;
  });
  const bool files_lost = !lost.none();
  if (options.generation != 0) drop_inherited(f, files_lost);
  this->invalidator.wait_for_attributes(*fam);
  // Names given with a timeout before `closing` run out here; since then none was given.
  const Time dropped = rt::now();
  if (names_go) this->invalidator.invalidate_directory(*fam);
  if (files_lost) this->invalidator.wait_for_creates(*fam);
  if (files_lost) this->release_gate.drain_reads(*fam);
  do {
    // A rename may have moved entries here that the kernel still answers.
    while (names_go && fam->names_until > rt::now()) this->invalidator.expire_names(*fam);
    if (files_lost) pass_over_files(*fam, keep.files);
  } while (names_go && fam->names_until > rt::now());
  // From the end of the pass to here nothing blocks.
  this->release_gate.close(*fam, lost, keep);
  // Through a directory that has been open since before the kernel may have taken a new listing
  // meanwhile.
  if (names_go && fam->listed_at >= dropped) d.kernel.invalidate(Ino(f, 0), 0, 0);
  // The kernel discards an ACL whose reply is overtaken by this invalidation.
  if (names_go && fam->dir) this->copies.invalidate_acl(*fam->dir);
  if (files_lost) {
    const Leaving files = leaving(*fam, keep.files);
    std::vector<Ino> unlocked;
    for (const InodeRef& file : files.going) {
      this->copies.invalidate_acl(*file);
      unlocked.push_back(file->ino);
    }
    retainer.protect_unlocked(std::move(unlocked));
    fam->unpinned.wait([&] {
      std::erase_if(fam->forgotten, [](const InodeRef& i) { return i->pins == 0; });
      return !files.pinned() &&
             std::none_of(fam->forgotten.begin(), fam->forgotten.end(), [&](const InodeRef& i) {
               return lost.at(i->ino.index()) != LockMode::kNone;
             });
    });
    flush_files(files);
    drop_unwritten(files);
  }
  Transaction txn(store);
  // A node that may be fenced leaves the record alone: the failed update would count as data loss.
  if (this->lease.valid() && have.names == LockMode::kExclusive &&
      keep.names != LockMode::kExclusive && fam->dir && fam->dir->rec.birth_family == f &&
      fam->dir->rec.birth_bound > fam->birth_next) {
    fam->dir->rec.birth_bound = fam->birth_safe = fam->birth_next;
    txn.put_inode(*fam->dir);
  }
  std::vector<meta::Mutation> out = txn.take_mutations();
  if (files_lost) this->open_refs.publish(f, lost, keep.files, out);
  advisory.publish(f, have.files, keep.files, out);
  return out;
}

void Core::on_released(Family f, const LockModes& keep) {
  FamilyState* fam = this->cache.find_family(f);
  if (!fam) return;
  if (keep.names == LockMode::kNone) {
    if (fam->dir) {
      this->hints.note_released(f, fam->dir->rec.birth_family == f ? fam->birth_next : kMaxIndex);
      this->removed.note_unlocked(fam->dir->ino, fam->dir->rec);
      // Whoever gets the directory may give the indices of its second birth family from the bound
      // on.
      if (FamilyState* birth = this->cache.find_family(fam->dir->rec.birth_family);
          birth && birth != fam)
        birth->birth_next = birth->birth_safe = 0;
    }
    this->loader.retain_entries(*fam);
    this->cache.drop_names(*fam);
  }
  if (!fam->closed.none() || keep.files.none()) {
    for (auto& [index, inode] : fam->files)
      if (keep.files.at(index) == LockMode::kNone) {
        ETCFS_ASSERT(inode->pins == 0);
        this->sizes.note_unlocked(*inode);
        if (inode->is_regular()) io.drop(*inode);
      }
    this->cache.drop_files(*fam, keep.files);
  }
  this->release_gate.end(*fam);
  this->prefetcher.note_dropped(*fam);
  if (keep.none()) this->cache.drop_family(f);
}

}  // namespace etcfs::fs
