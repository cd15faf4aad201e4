#include "fuse/holders/process_table.h"

#include <algorithm>

#include "meta/schema/volumes.h"

namespace etcfs::fuse {
namespace {

// The kernel allocates ids cyclically, so it does not reuse one this soon.
constexpr Nanos kThreadIdLifetime = 1s;
constexpr unsigned kMaxLookupThreads = 16;
constexpr std::size_t kMaxLookups = 4096;

}  // namespace

ProcessTable::ProcessTable(rt::Runtime& runtime, DescriptorSearch& search)
    : search_(search), workers_(runtime, "lineage", kMaxLookupThreads) {}

fs::ProcessRef ProcessTable::identify(std::int32_t thread) {
  if (thread <= 0) return nullptr;
  const Time now = rt::now();
  const auto expired = [now](const Thread& known) { return now >= known.used + kThreadIdLifetime; };
  if (now >= next_cleanup_) {
    std::erase_if(threads_, [&](const auto& item) {
      const fs::ProcessRef& process = item.second.process;
      const bool failed = !fs::is_identified(process) && !lookups_->running.contains(process.get());
      return failed || expired(item.second);
    });
    next_cleanup_ = now + kThreadIdLifetime;
  }
  Thread& known = threads_[thread];
  if (!known.process || expired(known)) known.process = look_up(thread, now);
  known.used = now;
  return known.process;
}

fs::ProcessRef ProcessTable::look_up(std::int32_t thread, Time now) {
  if (lookups_->running.size() >= kMaxLookups) return nullptr;
  auto process = std::make_shared<fs::Process>();
  lookups_->running.emplace(process.get(), now);
  workers_.submit([lookups = lookups_, process, thread, now](ProcThreads::Mailbox& mailbox) {
    mailbox.post([lookups, process, now, found = lookups->reader.read(thread, now)] {
      // A late lookup may have found the id's next owner.
      if (!found.lineage.empty() && found.lineage.front().id.started <= now) *process = found;
      lookups->running.erase(process.get());
      lookups->ended.notify_all();
    });
  });
  return process;
}

void ProcessTable::await(const fs::ProcessRef& process, Nanos patience) {
  const auto& running = lookups_->running;
  if (const auto lookup = running.find(process.get()); lookup != running.end())
    lookups_->ended.wait_until(lookup->second + patience,
                               [&] { return !running.contains(process.get()); });
}

fs::DescriptorsByHandle ProcessTable::descriptors_of(std::set<int> pids,
                                                     const std::map<fs::Handle, Ino>& handles) {
  std::set<Ino> files;
  for (const auto& [handle, ino] : handles) files.insert(ino);
  std::vector<FoundDescriptor> found = search_.list(std::move(pids));
  // /proc shows another inode number for a file in a snapshot.
  if (std::ranges::none_of(files, [](Ino ino) { return meta::in_snapshots(ino); }))
    std::erase_if(found, [&](const FoundDescriptor& d) { return !files.contains(d.ino); });
  search_.ask_handles(found);
  fs::DescriptorsByHandle out;
  for (const FoundDescriptor& d : found)
    if (handles.contains(d.handle))
      out[d.handle].push_back({d.pid, identify(d.pid), d.number, d.ofd_owner});
  for (const auto& [handle, sharers] : out)
    for (const fs::ProcessDescriptor& sharer : sharers) await(sharer.process, kRejoinPatience);
  return out;
}

}  // namespace etcfs::fuse
