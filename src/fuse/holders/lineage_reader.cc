#include "fuse/holders/lineage_reader.h"

#include <fmt/format.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <sstream>
#include <string>

namespace etcfs::fuse {
namespace {

constexpr Nanos kAncestorLifetime = std::chrono::seconds(1);
constexpr std::size_t kMaxLineage = 256;
constexpr std::uint64_t kKernelThreadFlag = 0x00200000;  // PF_KTHREAD
constexpr int kFieldsFromFlagsToStart = 12;

std::string process_file(std::int32_t pid, const char* name) {
  std::string text;
  std::getline(std::ifstream(fmt::format("/proc/{}/{}", pid, name)), text, '\0');
  return text;
}

std::string status_line(std::int32_t pid, const std::string& name) {
  const std::string status = process_file(pid, "status"), label = "\n" + name + ":";
  const std::size_t at = status.find(label), begin = at + label.size();
  return at == std::string::npos ? "" : status.substr(begin, status.find('\n', begin) - begin);
}

// In the /proc of another pid namespace, a request's id is that of a different thread.
bool is_own_procfs() {
  std::error_code unreadable;
  return std::filesystem::read_symlink("/proc/self", unreadable) == std::to_string(::getpid());
}

}  // namespace

std::int32_t read_process_id(std::int32_t thread) {
  return static_cast<std::int32_t>(std::strtol(status_line(thread, "Tgid").c_str(), nullptr, 10));
}

std::optional<fs::Process> LineageReader::read(std::int32_t thread, Time now) {
  const std::int32_t pid = read_process_id(thread);
  if (pid == 0 || !is_own_procfs()) return fs::Process{};
  std::optional<fs::Process> process = try_read(pid, now);
  // An ancestor may have just exited.
  return process && process->lineage.empty() ? try_read(pid, now) : process;
}

std::vector<fs::ProcessRef> LineageReader::read_all(Time now) {
  std::vector<fs::ProcessRef> all;
  std::error_code error;
  for (std::filesystem::directory_iterator entry("/proc", error), end; !error && entry != end;
       entry.increment(error)) {
    const long pid = std::strtol(entry->path().filename().c_str(), nullptr, 10);
    std::optional<fs::Process> process;
    if (pid > 0) process = read(static_cast<std::int32_t>(pid), now);
    if (process && !process->lineage.empty())
      all.push_back(std::make_shared<fs::Process>(std::move(*process)));
  }
  if (error) all.clear();
  return all;
}

// Without a service manager, unrelated programs share the cgroup in which the host has begun.
bool LineageReader::is_own_cgroup(std::uint64_t cgroup, Time now) {
  const std::optional<Facts> init = read_ancestor(1, now), daemon = read_ancestor(::getpid(), now);
  return init && daemon && cgroup != init->cgroup && cgroup != daemon->cgroup;
}

fs::ProcessId LineageReader::read_id(std::int32_t pid) {
  return read_facts(pid).value_or(Facts{}).id;
}

// A subreaper is invisible. A child betrays it by a cgroup or session that it cannot have
// inherited.
std::optional<fs::Process> LineageReader::try_read(std::int32_t pid, Time now) {
  std::optional<Facts> child = read_facts(pid);
  if (!child) return fs::Process{};
  if (child->is_kernel_thread) return std::nullopt;
  fs::Process process{.has_own_cgroup = is_own_cgroup(child->cgroup, now),
                      .command = child->command};
  while (process.lineage.size() < kMaxLineage) {
    process.lineage.push_back(
        {.id = child->id, .cgroup = child->cgroup, .session = child->session});
    if (child->parent == 0) return process;
    const std::optional<Facts> parent = read_ancestor(child->parent, now);
    if (!parent || parent->is_kernel_thread || parent->id.started > child->id.started) {
      const std::lock_guard lock(mutex_);
      ancestors_.clear();
      break;
    }
    process.lineage.back().may_be_orphan =
        parent->is_init || parent->cgroup != child->cgroup ||
        (parent->session != child->session && child->session != child->id.pid);
    child = parent;
  }
  return fs::Process{};
}

std::optional<LineageReader::Facts> LineageReader::read_ancestor(std::int32_t pid, Time now) {
  std::unique_lock lock(mutex_);
  if (now >= expires_) {
    ancestors_.clear();
    expires_ = now + kAncestorLifetime;
  }
  if (const auto known = ancestors_.find(pid); known != ancestors_.end()) return known->second;
  lock.unlock();
  std::optional<Facts> facts = read_facts(pid);
  if (!facts) return facts;
  facts->is_init = pid == 1 || status_line(pid, "NSpid").ends_with("\t1");
  lock.lock();
  return ancestors_[pid] = *facts;
}

std::optional<LineageReader::Facts> LineageReader::read_facts(std::int32_t pid) {
  Facts facts{.cgroup = std::hash<std::string>()(process_file(pid, "cgroup"))};
  const std::string stat = process_file(pid, "stat");
  std::istringstream fields(stat.substr(stat.rfind(')') + 1));  // the command may contain anything
  std::string skipped;
  std::uint64_t flags = 0;
  std::int64_t ticks = 0;
  fields >> skipped >> facts.parent >> skipped >> facts.session >> skipped >> skipped >> flags;
  for (int i = 0; i < kFieldsFromFlagsToStart; ++i) fields >> skipped;
  // A process that is being reaped shows no parent and the session -1.
  if (!(fields >> ticks) || facts.session < 0) return std::nullopt;
  facts.is_kernel_thread = (flags & kKernelThreadFlag) != 0;
  const std::size_t command = stat.find('(') + 1;
  facts.command = stat.substr(command, stat.rfind(')') - command);
  facts.id = {pid, Time(Nanos(std::chrono::seconds(1)) / ::sysconf(_SC_CLK_TCK) * ticks)};
  return facts;
}

}  // namespace etcfs::fuse
