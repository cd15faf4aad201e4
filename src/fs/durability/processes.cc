#include "fs/durability/processes.h"

#include <algorithm>
#include <iterator>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxAuthors = 128;

}  // namespace

ProcessRef stand_in_for(const ProcessRef& process) {
  if (!has_service(process)) return nullptr;
  return std::make_shared<Process>(
      Process{.session = process->session, .principal = on_behalf_of(process)});
}

// The kernel gives an orphan to one of its ancestors, and forgets its real parent.
bool may_descend(const ProcessRef& process, const ProcessRef& ancestor,
                 const std::set<std::int32_t>& parents) {
  if (!is_identified(process) || !is_identified(ancestor)) return true;
  const auto& own = process->lineage;
  const auto common = std::ranges::find_first_of(own, ancestor->lineage, {}, &Process::Member::id,
                                                 &Process::Member::id);
  const Process::Member& wanted = ancestor->lineage.front();
  if (common != own.end() && common->id == wanted.id) return true;
  if (common == own.begin() || (common != own.end() && parents.contains(common->id.pid)))
    return false;
  return std::any_of(own.begin(), common, [&](const Process::Member& member) {
    return member.may_be_orphan && member.cgroup == wanted.cgroup &&
           member.id.started >= wanted.id.started;
  });
}

bool is_posix_owner(const LockedHandle::Owner& owner, std::span<const ProcessDescriptor> sharers) {
  return owner.pid != 0 && std::ranges::any_of(sharers, [&](const ProcessDescriptor& sharer) {
           return sharer.ofd_owner && *sharer.ofd_owner != owner.id;
         });
}

std::vector<ProcessDescriptor> holders_of(std::span<const LockedHandle::Owner> owners,
                                          std::span<const ProcessDescriptor> sharers) {
  std::vector<ProcessRef> roots;
  for (const LockedHandle::Owner& owner : owners) {
    if (!is_posix_owner(owner, sharers)) continue;
    const auto own = std::ranges::find(sharers, owner.pid, &ProcessDescriptor::pid);
    if (own != sharers.end())
      roots.push_back(own->process);
    else if (id_of(owner.taker).pid == owner.pid)  // it is exiting, or closing the descriptor
      roots.push_back(owner.taker);
  }
  if (owners.empty() || roots.size() < owners.size()) return {sharers.begin(), sharers.end()};
  // A child of a sharer has the descriptor from that parent, even if that is a container's init.
  std::set<std::int32_t> parents;
  for (const ProcessDescriptor& sharer : sharers) parents.insert(sharer.pid);
  std::vector<ProcessDescriptor> holders;
  std::ranges::copy_if(sharers, std::back_inserter(holders), [&](const ProcessDescriptor& sharer) {
    return std::ranges::any_of(
        roots, [&](const ProcessRef& root) { return may_descend(sharer.process, root, parents); });
  });
  return holders;
}

void Authors::add(const ProcessRef& process, Time first, Time last) {
  if (Author* newest = all_.empty() ? nullptr : &all_.back();
      newest && newest->process == process && first >= newest->last) {  // the usual write
    newest->last = last;
    return;
  }
  merge(process, first, last);
  if (all_.size() <= kMaxAuthors) return;
  // Threads that were new may have turned out to be of one process. The excess is unidentified.
  std::map<std::int32_t, ProcessRef> sessions;
  const auto whole_session = [&](const ProcessRef& member) -> ProcessRef {
    if (!has_service(member)) return nullptr;
    const bool fits = sessions.size() < kMaxAuthors / 4 || sessions.contains(*member->session);
    ProcessRef& known = sessions[fits ? *member->session : kEverySession];
    if (known) return known;
    const ProcessRef& origin = on_behalf_of(member);
    Process whole{.session = member->session,
                  .relative = is_identified(origin) ? origin : origin->relative};
    if (!fits) whole = {.session = std::make_shared<std::int32_t>(kEverySession)};
    return known = std::make_shared<Process>(std::move(whole));
  };
  for (const Author& author : std::exchange(all_, {}))
    merge(all_.size() < kMaxAuthors / 2 ? author.process : whole_session(author.process),
          author.first, author.last);
}

void Authors::add(const Authors& others) {
  for (const Author& author : others.all_) add(author.process, author.first, author.last);
}

void Authors::merge(const ProcessRef& process, Time first, Time last) {
  const ProcessId id = id_of(process);
  for (Author& author : all_) {
    if (author.process != process && (id.pid == 0 || id_of(author.process) != id)) continue;
    author.first = std::min(author.first, first);
    author.last = std::max(author.last, last);
    return;
  }
  all_.push_back({process, first, last});
}

}  // namespace etcfs::fs
