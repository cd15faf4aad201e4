#include "fs/bodies/name_barrier.h"

#include <algorithm>

namespace etcfs::fs {
namespace {
constexpr std::size_t kMaxEntriesSearched = 4096;
}

Result<void> NameBarrier::require(Attempt& attempt, const InodeRef& inode) {
  ETCFS_CHECK(d_.opens.check_complete(inode->ino));
  if (inode->is_dir() && flushed_.insert(inode->ino).second) {
    tree_ = inode->ino;
    tree_known_ = find_dirty_files(inode->ino);
    if (!tree_known_ || !dirty_.empty() || d_.opens.discarded().any_incomplete())
      return Reason::kWouldBlock;
  }
  if (d_.io.is_dirty(*inode) && flushed_.insert(inode->ino).second) {
    attempt.need_flush(inode);
    return Reason::kRetry;
  }
  return {};
}

bool NameBarrier::find_dirty_files(Ino directory) {
  dirty_.clear();
  std::size_t searched = 0;
  for (std::vector<Ino> todo{directory}; !todo.empty();) {
    const FamilyState* family = d_.cache.find_family(todo.back().family());
    todo.pop_back();
    if (!family || !family->names.complete()) return false;
    searched += family->names.entries().size();
    if (searched > kMaxEntriesSearched) return false;
    for (const auto& [name, entry] : family->names.entries()) {
      if (entry.ino.is_directory()) {
        todo.push_back(entry.ino);
      } else if (InodeRef file = d_.cache.find_file(entry.ino); file && d_.io.is_dirty(*file)) {
        dirty_.push_back(std::move(file));
      }
    }
  }
  return true;
}

// Entries of files that no longer exist are dropped here.
Result<void> NameBarrier::check_tree_complete() {
  std::map<Ino, bool> known{{kRootIno, false}, {tree_, true}};
  for (const Discarded& file : d_.opens.discarded().all()) {
    if ((file.marks & Discarded::kIncomplete) == 0) continue;
    ETCFS_TRY(const bool inside, is_in_tree(file.directory, known));
    if (!inside) continue;
    const auto inode = d_.runner.lock_inode(Access::kRead, file.ino, LockMode::kShared);
    if (!inode && inode.error() != Reason::kStale) return inode.error();
    if (inode && (*inode)->rec().nlink > 0) return d_.opens.check_complete(file.ino);
    d_.opens.discarded().erase(file.ino);
  }
  return {};
}

Result<bool> NameBarrier::is_in_tree(Ino directory, std::map<Ino, bool>& known) {
  std::vector<Ino> path;
  while (known.emplace(directory, false).second) {
    path.push_back(directory);
    const auto inode = d_.runner.lock_inode(Access::kRead, directory, LockMode::kShared);
    if (!inode && inode.error() != Reason::kStale && inode.error() != Reason::kCorrupt)
      return inode.error();
    if (inode) directory = (*inode)->rec().parent;
  }
  for (const Ino below : path) known[below] = known[directory];
  return known[directory];
}

Result<void> NameBarrier::flush_tree() {
  ETCFS_CHECK(check_tree_complete());
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  const auto held = [this](const InodeRef& file) {
    return !file->gone() && d_.cache.file_lock(file->ino) == LockMode::kExclusive;
  };
  Result<void> written;
  if (tree_known_ && std::all_of(dirty_.begin(), dirty_.end(), held)) {
    const auto pins = pin_all(d_.cache, dirty_);
    written = d_.io.flush_many(dirty_);
  } else {
    written = d_.writeback.run();
  }
  return written ? written : d_.lease.failure(written.error());
}

}  // namespace etcfs::fs
