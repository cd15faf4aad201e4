#include "fuse/caller_info.h"

#include <linux/capability.h>
#include <sched.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <sstream>
#include <string>

#include "rt/cancel.h"
#include "rt/rt.h"

namespace etcfs::fuse {
namespace {

std::string proc_path(std::int32_t tid, const char* file) {
  return "/proc/" + std::to_string(tid) + "/" + file;
}

// Empty if the thread is gone.
std::string read_proc(std::int32_t tid, const char* file) {
  std::string text;
  std::getline(std::ifstream(proc_path(tid, file)), text, '\0');
  return text;
}

// The values on one line of /proc/TID/status.
std::istringstream status_field(const std::string& status, const std::string& name) {
  const std::string label = "\n" + name + ":";
  const std::size_t line = status.find(label);
  if (line == std::string::npos) return {};
  const std::size_t begin = line + label.size();
  return std::istringstream(status.substr(begin, status.find('\n', begin) - begin));
}

std::uint64_t status_mask(const std::string& status, const std::string& name) {
  std::uint64_t mask = 0;
  status_field(status, name) >> std::hex >> mask;
  return mask;
}

// The second column of a map is in the ids of the reader's namespace (user_namespaces(7)).
std::vector<fs::IdRange> read_id_map(std::int32_t tid, const char* file) {
  std::istringstream lines(read_proc(tid, file));
  std::vector<fs::IdRange> ranges;
  std::uint32_t inside = 0;
  for (fs::IdRange range; lines >> inside >> range.first >> range.count;) ranges.push_back(range);
  return ranges;
}

bool shares_user_namespace(std::int32_t tid, const std::vector<fs::IdRange>& uids) {
  struct stat ours {};
  struct stat theirs {};
  if (::stat("/proc/self/ns/user", &ours) != 0) return true;  // the kernel has no user namespaces
  if (::stat(proc_path(tid, "ns/user").c_str(), &theirs) == 0) return ours.st_ino == theirs.st_ino;
  // The link needs CAP_SYS_PTRACE; the map does not.
  return uids == std::vector<fs::IdRange>{{0, UINT32_MAX}};
}

}  // namespace

bool is_dying(std::int32_t tid) {
  // The kernel marks every fatal signal as a pending SIGKILL.
  return (status_mask(read_proc(tid, "status"), "SigPnd") >> (SIGKILL - 1) & 1) != 0;
}

// An exiting thread releases its memory before it closes its files. /proc/TID/stat has a flag for
// this, but reading that file blocks while the thread is in execve(2), which may wait for us.
bool is_exiting(std::int32_t tid) {
  const std::string status = read_proc(tid, "status");
  return !status.empty() && status_field(status, "VmSize").str().empty() &&
         status_mask(status, "Kthread") == 0 && status_mask(status, "PPid") != 2;
}

// Like /proc/TID/stat, this file blocks during an execve(2). A thread that awaits a reply is past
// that or before it, but the number of an abandoned caller may have passed to another thread.
std::optional<SystemCall> await_system_call(std::int32_t tid) {
  if (tid <= 0) return std::nullopt;
  const Time deadline = rt::now() + 1s;
  std::string text;
  for (Nanos pause = 10us; !rt::cancelled(); pause = std::min<Nanos>(2 * pause, 1ms)) {
    text = read_proc(tid, "syscall");
    // The daemon has often preempted the thread that woke it. A timer would take much longer.
    if (text.starts_with("running") && ::sched_yield() == 0) text = read_proc(tid, "syscall");
    if (!text.starts_with("running") || rt::now() >= deadline) break;
    rt::sleep_for(pause);
  }
  std::istringstream fields(text);
  SystemCall call;
  if (fields >> call.number >> std::hex && call.number >= 0)
    for (std::uint64_t& argument : call.arguments) fields >> argument;
  // A worker shows the registers of the thread that has started it, but no stack pointer.
  if (std::uint64_t stack = 0; fields >> stack && stack == 0)
    call = {.number = SystemCall::kWorker};
  return fields ? std::optional(call) : std::nullopt;
}

std::optional<fs::Credentials> read_credentials(std::int32_t tid, std::uint32_t uid) {
  const std::string status = read_proc(tid, "status");
  std::uint32_t skipped = 0;
  std::uint32_t fsuid = 0;
  if (!(status_field(status, "Uid") >> skipped >> skipped >> skipped >> fsuid) || fsuid != uid)
    return std::nullopt;
  fs::Credentials credentials;
  std::istringstream groups = status_field(status, "Groups");
  for (std::uint32_t gid = 0; groups >> gid;) credentials.groups.push_back(gid);
  credentials.capabilities = status_mask(status, "CapEff");
  if (credentials.capabilities == 0) return credentials;
  std::vector<fs::IdRange> uids = read_id_map(tid, "uid_map");
  if (!shares_user_namespace(tid, uids))
    credentials.user_namespace = {std::move(uids), read_id_map(tid, "gid_map")};
  return credentials;
}

bool has_sys_admin(std::int32_t tid, std::uint32_t uid) {
  const auto link = [](const std::string& path) {
    std::error_code unreadable;
    return std::filesystem::read_symlink(path, unreadable);
  };
  // In the /proc of another pid namespace, `tid` is the number of a different thread.
  if (link("/proc/self") != std::to_string(::getpid())) return false;
  const std::optional<fs::Credentials> credentials = read_credentials(tid, uid);
  // By its map alone, a user namespace that maps all ids would pass for this process's own.
  return credentials && (credentials->capabilities >> CAP_SYS_ADMIN & 1) != 0 &&
         link(proc_path(tid, "ns/user")) == link("/proc/self/ns/user");
}

}  // namespace etcfs::fuse
