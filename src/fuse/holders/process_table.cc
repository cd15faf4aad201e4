#include "fuse/holders/process_table.h"

#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>

#include "meta/schema/volumes.h"

namespace etcfs::fuse {
namespace {

// The kernel allocates ids cyclically, so it does not reuse one this soon.
constexpr Nanos kThreadIdLifetime = 1s;
constexpr unsigned kMaxLookupThreads = 16;
constexpr std::size_t kMaxLookups = 4096;
// A lookup takes about 0.1 ms. Without it, a loss bars the writer's session in every cgroup.
constexpr unsigned kWaitsPerCleanup = 20;
constexpr Nanos kScanTimeout = 30s;

}  // namespace

ProcessTable::ProcessTable(rt::Runtime& runtime, DescriptorSearch& search)
    : search_(search), workers_(runtime, "lineage", kMaxLookupThreads) {}

void ProcessTable::open(MemoryFile* memory, const MemoryFile* previous) {
  memory_ = memory;
  dependents_.open(memory, previous);
  if (!previous) return;
  for (const std::int32_t session : fs::Dependents::writers_of(*previous))
    earlier_writers_.push_back(member_of(session));
}

fs::ProcessRef ProcessTable::identify(std::int32_t thread) {
  const Time now = rt::now();
  if (now >= next_cleanup_) forget_unused(now);
  if (thread <= 0) return invisible_ ? invisible_ : invisible_ = member_of(fs::kInvisibleSession);
  Thread& known = threads_[thread];
  if (!known.process || now >= known.used + kThreadIdLifetime) {
    const std::size_t sessions = sessions_.size();
    known.process = look_up(thread, now);
    // Only a lookup tells who has started a session.
    known.awaited = sessions_.size() > sessions || waits_left_ > 0;
    if (waits_left_ > 0) waits_left_--;
  }
  known.used = now;
  return known.process;
}

void ProcessTable::forget_unused(Time now) {
  std::erase_if(threads_, [&](const auto& item) {
    const fs::ProcessRef& process = item.second.process;
    const bool failed = !fs::is_identified(process) && !lookups_->running.contains(process.get());
    return failed || now >= item.second.used + kThreadIdLifetime;
  });
  invisible_ = nullptr;
  std::erase_if(sessions_, [](const auto& item) { return !item.second.is_used(); });
  waits_left_ = kWaitsPerCleanup;
  next_cleanup_ = now + kThreadIdLifetime;
}

std::shared_ptr<fs::Process> ProcessTable::member_of(std::int32_t id) {
  // The journal's last record stands for all sessions that do not fit.
  const auto journal = [this](std::int32_t number, Session& session) {
    session.id = std::make_shared<std::int32_t>(number);
    session.kept.put(memory_, MemoryFile::Table::kServices, fs::Dependents::writer_record(number));
  };
  Session& session = sessions_[id];
  if (!session.id && (id == fs::kEverySession || sessions_.size() < MemoryFile::kMaxWriters))
    journal(id, session);
  if (!session.id) {
    Session& rest = sessions_[fs::kEverySession];
    if (!rest.id) journal(fs::kEverySession, rest);
    using Excess = std::pair<std::int32_t, std::shared_ptr<const std::int32_t>>;
    const auto excess = std::make_shared<Excess>(id, rest.id);
    session.id = {excess, &excess->first};
  }
  return std::make_shared<fs::Process>(
      fs::Process{.session = session.id, .relative = session.member});
}

fs::ProcessRef ProcessTable::look_up(std::int32_t thread, Time now) {
  const std::int32_t session = ::getsid(thread);
  if (session < 0) return nullptr;
  const std::shared_ptr<fs::Process> process = member_of(session);
  if (lookups_->running.size() >= kMaxLookups) return process;
  lookups_->running.emplace(process.get(), now);
  workers_.submit(
      [lookups = lookups_, table = this, process, thread, now](ProcThreads::Mailbox& mailbox) {
        mailbox.post([lookups, table, process, now, found = lookups->reader.read(thread, now)] {
          if (lookups->open) table->complete(process, found, now);
        });
      });
  return process;
}

void ProcessTable::complete(const std::shared_ptr<fs::Process>& process,
                            std::optional<fs::Process> found, Time asked) {
  if (found && !found->lineage.empty() && found->lineage.front().id.pid == ::getpid())
    found.reset();
  if (!found) *process = {};  // it works for others
  // A late lookup may have found the id's next owner.
  if (found && !found->lineage.empty() && found->lineage.front().id.started <= asked) {
    found->session = process->session;
    *process = std::move(*found);
    if (process->lineage.front().session == *process->session)
      sessions_.at(*process->session).member = process;
  }
  lookups_->running.erase(process.get());
  lookups_->ended.notify_all();
}

void ProcessTable::await_newcomer(std::int32_t thread) {
  const auto known = threads_.find(thread);
  if (known == threads_.end() || !std::exchange(known->second.awaited, false)) return;
  const fs::ProcessRef process = known->second.process;
  await(process, kRequestPatience);
}

bool ProcessTable::has_exited(fs::ProcessId id) const {
  return ::kill(id.pid, 0) != 0 && errno == ESRCH;
}

std::vector<fs::ProcessRef> ProcessTable::all() {
  return workers_.call(kScanTimeout, [lookups = lookups_, now = rt::now()] {
    return lookups->reader.read_all(now);
  });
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
