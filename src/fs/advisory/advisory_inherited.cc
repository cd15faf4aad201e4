// Advisory locks outlive this process: what processes here hold is in the memory file, wherever the
// list is. The next process puts the lists that were in memory into their keys, as when X of the
// file is given up; a key that stands already says more than we know.
#include <algorithm>

#include "fs/advisory/advisory.h"

namespace etcfs::fs {

void Advisory::keep(File& file) {
  if (!d_.memory) return;
  std::size_t count = 0;
  for (const AdvisoryLock& lock : file.list.held) {
    if (!ours(lock)) continue;
    if (count == file.kept.size()) file.kept.emplace_back();
    LegacyLock legacy{.ino = file.ino};
    legacy.lock.kind = lock.flock ? LockRequest::Kind::kFlock : LockRequest::Kind::kPosix;
    legacy.lock.type = lock.exclusive ? LockRequest::Type::kWrite : LockRequest::Type::kRead;
    legacy.lock.start = lock.start;
    legacy.lock.end = lock.end;
    legacy.lock.owner = lock.owner;
    legacy.lock.pid = lock.pid;
    file.kept[count++].put(d_.memory, MemoryFile::Table::kLocks, record_of(legacy));
  }
  file.kept.resize(count);
}

void Advisory::inherit(const std::vector<LegacyLock>& locks) {
  for (std::size_t i = 0; i < locks.size();) {
    const Ino ino = locks[i].ino;
    File& file = *(files_[ino] = std::make_unique<File>(ino));
    for (; i < locks.size() && locks[i].ino == ino; ++i)
      file.list.held.push_back(lock_of(locks[i].lock));
    std::sort(file.list.held.begin(), file.list.held.end());
    keep(file);
    set_mode(file, Mode::kShared);
    file.published = true;
    file.own_value = meta::encode(file.list);
    file.last_foreign = file.last_used = rt::now();
    auto put = std::make_shared<meta::Txn>();
    put->compares.push_back({.target = meta::Compare::Target::kVersion, .key = d_.keys.plock(ino)});
    put->success.emplace_back(meta::PutOp{d_.keys.plock(ino), file.own_value, 0});
    meta::Step step;
    step.conditional.push_back(std::move(put));
    d_.stream.append(std::move(step));
  }
}

}  // namespace etcfs::fs
