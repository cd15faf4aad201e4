#include "fs/rejoin/lock_coverage.h"

#include <algorithm>

namespace etcfs::fs {

void LockCoverage::add(const std::vector<UnprovenLock>& locks) {
  std::map<Handle, Ino> open;
  for (const UnprovenLock& lock : locks)
    if (const OpenFile* file = opens_.file(lock.origin.handle))
      open.emplace(lock.origin.handle, file->ino);
  DescriptorsByHandle sharers;
  if (processes_ && !open.empty()) sharers = processes_->descriptors(open);
  for (const UnprovenLock& lock : locks) add(lock, sharers[lock.origin.handle]);
  covered_from_.clear();
}

// A holder that has closed the descriptor since is its opener, or descends from that.
void LockCoverage::add(const UnprovenLock& lock, std::span<const ProcessDescriptor> sharers) {
  const LockOrigin& origin = lock.origin;
  const auto add_holder = [&](const ProcessRef& process) {
    Holder& holder = holders_[id_of(process)];
    holder = {is_identified(process) ? process : nullptr, std::min(holder.since, origin.since)};
  };
  const bool posix = is_posix_owner(lock.owner, sharers);
  if (await_identity(origin.taker) || sharers.empty()) add_holder(origin.taker);
  if (posix && is_identified(origin.taker)) return;
  const bool owner_found =
      posix && std::ranges::count(sharers, lock.owner.pid, &ProcessDescriptor::pid) > 0;
  if (await_identity(origin.opener) || !owner_found) add_holder(origin.opener);
  for (const ProcessDescriptor& holder : holders_of({&lock.owner, 1}, sharers))
    add_holder(holder.process);
}

std::optional<Time> LockCoverage::first_covered(const Authors& authors) {
  std::optional<Time> first;
  if (holders_.empty()) return first;
  for (const Authors::Author& author : authors.all())
    if (const Time from = covered_from(author.process); author.last >= from)
      first = std::min(first.value_or(Time::max()), std::max(author.first, from));
  return first;
}

Time LockCoverage::covered_from(const ProcessRef& process) {
  const auto [known, is_new] = covered_from_.try_emplace(process, Time::max());
  if (!is_new) return known->second;
  await_identity(process);
  for (const auto& [id, holder] : holders_)
    if (holder.since < known->second && may_descend(process, holder.process))
      known->second = holder.since;
  rt::yield();  // there may be thousands of both
  return known->second;
}

bool LockCoverage::await_identity(const ProcessRef& process) {
  if (processes_) processes_->await(process, Processes::kRejoinPatience);
  return is_identified(process);
}

}  // namespace etcfs::fs
