#include "fs/rejoin/foreign_changes.h"

#include <memory>

#include "fs/lifecycle/task_set.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPatienceForLocks = 10s;

}  // namespace

Result<bool> ForeignChanges::is_changed(Ino ino) {
  if (!versions_) return false;
  if (const auto known = changed_.find(ino); known != changed_.end()) return known->second;
  const Result<bool> changed = compare(ino);
  if (!changed && (ends_rejoin(changed.error()) || changed.error() == Reason::kInterrupted))
    return changed;
  return changed_.try_emplace(ino, changed.value_or(true)).first->second;
}

Result<bool> ForeignChanges::compare(Ino ino) {
  if (!versions_->stored(ino)) ETCFS_CHECK(versions_->load(ino));
  ETCFS_TRY(const InodeRef inode, d_.runner.lock_inode(Access::kRead, ino, LockMode::kShared));
  const std::optional<meta::Inode> stored = versions_->stored(ino);
  if (!stored || !same_version(inode->rec(), *stored)) return true;
  if (!inode->is_regular()) return false;
  return versions_->data_changed(ino, *stored);
}

Result<bool> ForeignChanges::is_changed(Ino directory, std::string_view name) {
  if (!versions_) return false;
  const Result<Ino> ino = d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<Ino> {
    ETCFS_TRY(const FamilyState* family, a.directory(directory, LockMode::kShared));
    ETCFS_TRY(const DirEntry* entry, a.existing(*family, name));
    return entry->ino;
  });
  if (ino) return is_changed(*ino);
  if (ino.error() == Reason::kNotFound) return false;
  return ino.error();
}

Result<std::set<Ino>> ForeignChanges::select_changed(std::vector<Ino> inodes) {
  const auto result = std::make_shared<Result<void>>();
  const auto compare_all = [this, result, inodes] {
    *result = for_each_inode(d_.lifecycle, inodes, [this](Ino ino) -> Result<void> {
      ETCFS_CHECK(is_changed(ino));
      return {};
    });
  };
  std::size_t answers = changed_.size();
  const auto stalls = [&] { return std::exchange(answers, changed_.size()) == changed_.size(); };
  if (!inodes.empty()) await_task(d_.lifecycle, compare_all, kPatienceForLocks, stalls);
  ETCFS_CHECK(*result);
  std::erase_if(inodes, [this](Ino ino) { return !changed_.try_emplace(ino, true).first->second; });
  return std::set<Ino>(inodes.begin(), inodes.end());
}

}  // namespace etcfs::fs
