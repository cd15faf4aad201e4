#include "fs/durability/dependents.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kStartTimeTick = std::chrono::milliseconds(10);
constexpr unsigned kKindShift = 1, kSessionShift = 32, kPidShift = 8;
constexpr std::uint64_t kKindMask = 3, kPidMask = (1 << 24) - 1;

using Lineage = std::span<const Process::Member>;

// The position of the oldest ancestor in the service of the lineage's first process.
std::size_t head_of(Lineage lineage) {
  std::size_t head = 0;
  while (head + 1 < lineage.size() && lineage[head + 1].session == lineage[0].session &&
         lineage[head + 1].cgroup == lineage[0].cgroup)
    ++head;
  return head;
}

std::uint64_t time_word(Time time) {
  return static_cast<std::uint64_t>(time.time_since_epoch().count());
}

std::uint64_t session_word(std::int32_t session) {
  return std::uint64_t{static_cast<std::uint32_t>(session)} << kSessionShift | 1;
}

}  // namespace

MemoryFile::Record Dependents::writer_record(std::int32_t session) {
  return {session_word(session)};
}

std::vector<std::int32_t> Dependents::writers_of(const MemoryFile& file) {
  std::vector<std::int32_t> sessions;
  file.each(MemoryFile::Table::kServices, [&](const MemoryFile::Record& r) {
    if (static_cast<Kind>(r[0] >> kKindShift & kKindMask) == Kind::kWriter)
      sessions.push_back(static_cast<std::int32_t>(r[0] >> kSessionShift));
  });
  return sessions;
}

void Dependents::open(MemoryFile* memory, const MemoryFile* previous) {
  memory_ = memory;
  if (!previous) return;
  previous->each(MemoryFile::Table::kServices, [this](const MemoryFile::Record& r) {
    const Bar bar{
        .rejoined = Time(Nanos(r[3])),
        .kind = static_cast<Kind>(r[0] >> kKindShift & kKindMask),
        .session = static_cast<std::int32_t>(r[0] >> kSessionShift),
        .cgroup = r[1],
        .head = {static_cast<std::int32_t>(r[0] >> kPidShift & kPidMask), Time(Nanos(r[4]))}};
    if (bar.kind != Kind::kWriter) add(bar, Time(Nanos(r[2])));
  });
}

bool Dependents::add(const ProcessRef& author, Time since, Time rejoined) {
  if (!has_service(author)) return false;
  const Process& process = *on_behalf_of(author);
  const bool identified = !process.lineage.empty();
  bool added = false;
  if (!identified) added = add({.rejoined = rejoined, .session = *process.session}, since);
  if (!identified && !process.relative) return added;

  const Process& known = identified ? process : *process.relative;
  Lineage lineage = known.lineage;
  std::size_t head = head_of(lineage);
  const Kind kind = known.has_own_cgroup ? Kind::kCgroup : Kind::kService;
  added |= add({rejoined, kind, lineage[0].session, lineage[0].cgroup, lineage[head].id}, since);
  // The init process only starts services and adopts orphans.
  while (head + 1 < lineage.size() && lineage[head + 1].id.pid != 1) {
    const ProcessId child = lineage[head].id;
    lineage = lineage.subspan(head + 1);
    head = head_of(lineage);
    added |= add({rejoined, Kind::kCaller, lineage[0].session, lineage[0].cgroup, child}, since);
  }
  return added;
}

bool Dependents::add(const Bar& wanted, Time since) {
  Bar bar = wanted;
  // The journal's last record stands for all that do not fit. It replaces an older one.
  if (memory_ && bars_.size() + 1 >= MemoryFile::kMaxBars && !bars_.contains(bar)) {
    bar = {.rejoined = wanted.rejoined, .session = kEverySession};
    std::erase_if(bars_, [&](const auto& item) {
      if (item.first.session != kEverySession) return false;
      bar.rejoined = std::max(bar.rejoined, item.first.rejoined);
      since = std::min(since, item.second.since);
      return true;
    });
  }
  State& state = bars_[bar];
  if (state.since <= since) return false;
  state.since = since;
  state.kept.put(
      memory_, MemoryFile::Table::kServices,
      {session_word(bar.session) | static_cast<std::uint64_t>(bar.kind) << kKindShift |
           static_cast<std::uint64_t>(bar.head.pid) << kPidShift,
       bar.cgroup, time_word(since), time_word(bar.rejoined), time_word(bar.head.started)});
  return true;
}

void Dependents::remove(Time rejoined) {
  std::erase_if(bars_, [rejoined](const auto& item) {
    return item.first.rejoined == rejoined && item.first.session != kEverySession;
  });
}

bool Dependents::is_in_service(const Bar& bar, const Process& process) {
  const Lineage lineage = process.lineage;
  if (bar.session == kEverySession)
    return lineage.empty() || lineage[head_of(lineage)].id.started < bar.rejoined;
  if (lineage.empty()) return *process.session == bar.session;
  const auto reuses_the_number = [&](const Process::Member& member) {
    return member.id.pid == bar.session && member.id.started > bar.rejoined;
  };
  return lineage[0].session == bar.session &&
         (bar.cgroup == 0 || lineage[0].cgroup == bar.cgroup) &&
         std::ranges::none_of(lineage, reuses_the_number);
}

// As `su` and `sudo` start a command in a new session.
bool Dependents::was_started_by(const Bar& bar, Time since, const Process& process) {
  const Lineage lineage = process.lineage;
  for (std::size_t i = 1; i < lineage.size() && lineage[i].cgroup == lineage[0].cgroup; ++i)
    if (lineage[i].session == bar.session && lineage[i].id.pid != 1)
      return (bar.cgroup == 0 || lineage[i].cgroup == bar.cgroup) &&
             lineage[i - 1].id.started + kStartTimeTick > since;
  return false;
}

bool Dependents::concerns(const Bar& bar, Time since, const Process& process) const {
  if (is_in_service(bar, process)) return true;
  const Lineage lineage = process.lineage;
  if (bar.kind == Kind::kCaller || lineage.empty()) return false;
  if (was_started_by(bar, since, process)) return true;
  // A service that is started again has the same cgroup.
  return bar.kind == Kind::kCgroup && lineage[0].cgroup == bar.cgroup &&
         (lineage[head_of(lineage)].id.started < bar.rejoined || !processes_.has_exited(bar.head));
}

bool Dependents::applies(const Bar& bar, Time since, const Process& process) const {
  return concerns(bar, since, process) &&
         (bar.kind != Kind::kCaller || processes_.has_exited(bar.head));
}

bool Dependents::needs_lineage(const ProcessRef& process) const {
  return has_service(process) && std::ranges::any_of(bars_, [&](const auto& item) {
           return item.first.kind != Kind::kCaller || item.first.session == *process->session;
         });
}

Time Dependents::since(const ProcessRef& process) const {
  Time first = Time::max();
  if (!has_service(process)) return first;
  const Process& origin = *on_behalf_of(process);
  for (const auto& [bar, state] : bars_)
    if (state.since < first &&
        (*origin.session == kEverySession || applies(bar, state.since, origin)))
      first = state.since;
  return first;
}

bool Dependents::refuses(const ProcessRef& process) {
  if (bars_.empty() || !has_service(process)) return false;
  const auto found = std::ranges::find_if(
      bars_, [&](const auto& item) { return applies(item.first, item.second.since, *process); });
  if (found == bars_.end()) return false;
  if (!std::exchange(found->second.logged, true))
    ETCFS_LOG_WARN(
        "refused a change that may depend on a discarded one: check the data, then restart the "
        "service, log in again, or run etcfsctl accept-loss",
        log::field("pid", id_of(process).pid), log::field("command", process->command),
        log::field("session", *process->session));
  // A service that has seen an error can tell its caller.
  std::erase_if(bars_, [&](const auto& item) {
    return item.first.kind == Kind::kCaller &&
           std::ranges::count(process->lineage, item.first.head, &Process::Member::id) > 0;
  });
  return true;
}

void Dependents::sweep(std::span<const ProcessRef> all) {
  for (auto it = bars_.begin(); it != bars_.end();) {
    const bool unused = it->first.session != kInvisibleSession &&
                        std::ranges::none_of(all, [&](const ProcessRef& process) {
                          return concerns(it->first, it->second.since, *process);
                        });
    it = std::exchange(it->second.unused, unused) && unused ? bars_.erase(it) : std::next(it);
  }
}

}  // namespace etcfs::fs
