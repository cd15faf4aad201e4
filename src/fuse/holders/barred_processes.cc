#include "fuse/holders/barred_processes.h"

#include <poll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csignal>

namespace etcfs::fuse {
namespace {

bool is_reaped(int pidfd) {
  return pidfd >= 0 && ::syscall(SYS_pidfd_send_signal, pidfd, 0, nullptr, 0) != 0 &&
         errno == ESRCH;
}

}  // namespace

BarredProcesses::~BarredProcesses() {
  for (const auto& [pid, process] : processes_) ::close(process.pidfd);
}

void BarredProcesses::open(MemoryFile* memory, const MemoryFile* previous) {
  memory_ = memory;
  if (!previous) return;
  previous->each(MemoryFile::Table::kBarredProcesses,
                 [this](const MemoryFile::Record& r) { add(static_cast<int>(r[0])); });
}

bool BarredProcesses::add(int pid) {
  if (contains(pid)) return false;
  const int pidfd = static_cast<int>(::syscall(SYS_pidfd_open, pid, 0));
  if (pidfd < 0 && errno == ESRCH) return false;
  Process& process = processes_[pid];
  process.pidfd = pidfd;
  process.threads.insert(pid);
  if (processes_.size() < MemoryFile::kMaxBarredProcesses)
    process.kept.put(memory_, MemoryFile::Table::kBarredProcesses,
                     {static_cast<std::uint64_t>(pid)});
  return true;
}

void BarredProcesses::remove(int pid) {
  if (const auto process = processes_.extract(pid)) ::close(process.mapped().pidfd);
}

void BarredProcesses::add_threads(int pid, const std::set<int>& threads) {
  if (contains(pid)) processes_.at(pid).threads.insert(threads.begin(), threads.end());
}

bool BarredProcesses::kill(int pid) {
  if (!contains(pid)) return true;  // it has exited since
  const int pidfd = processes_.at(pid).pidfd;
  const long sent = pidfd < 0 ? ::kill(pid, SIGKILL)
                              : ::syscall(SYS_pidfd_send_signal, pidfd, SIGKILL, nullptr, 0);
  // The first process of a pid namespace ignores a SIGKILL from inside.
  return pid != 1 && (sent == 0 || errno == ESRCH);
}

bool BarredProcesses::had_thread(int tid) const {
  return std::ranges::any_of(processes_, [tid](const auto& item) {
    const auto& [pid, process] = item;
    if (process.threads.contains(tid)) return true;
    return tid > 0 && (::syscall(SYS_tgkill, pid, tid, 0) == 0 || errno == EPERM) &&
           !is_reaped(process.pidfd);
  });
}

void BarredProcesses::forget_if_reused(int tid) {
  const auto found = std::ranges::find_if(
      processes_, [tid](const auto& item) { return item.second.threads.contains(tid); });
  if (found == processes_.end() || !is_reaped(found->second.pidfd) || ::kill(tid, 0) != 0) return;
  remove(found->first);
}

void BarredProcesses::forget_exited() {
  for (auto it = processes_.begin(); it != processes_.end();) {
    auto& [pid, process] = *it;
    if (process.exited) {
      ::close(process.pidfd);
      it = processes_.erase(it);
      continue;
    }
    pollfd exit{process.pidfd, POLLIN, 0};
    process.exited = process.pidfd < 0 ? ::kill(pid, 0) != 0 : ::poll(&exit, 1, 0) > 0;
    // The number of a thread that has exited may be reused while its process lives.
    if (!process.exited)
      std::erase_if(process.threads, [pid = pid](int tid) {
        return ::syscall(SYS_tgkill, pid, tid, 0) != 0 && errno == ESRCH;
      });
    ++it;
  }
}

}  // namespace etcfs::fuse
