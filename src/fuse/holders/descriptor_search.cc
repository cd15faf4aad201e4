#include "fuse/holders/descriptor_search.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <glob.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cstring>
#include <filesystem>
#include <fstream>
#include <map>
#include <optional>
#include <sstream>

#include "fuse/holders/lineage_reader.h"

namespace etcfs::fuse {
namespace {

// A thread waits in close(2) while a waiting write has the file's inode lock.
constexpr unsigned kMaxSearchThreads = 1024;
// pidfd_getfd(2) waits for a process in execve(2), which may itself wait for this mount.
constexpr Nanos kAskTimeout = 3s;
constexpr Nanos kListTimeout = 30s;

std::optional<Ino> inode_on(const std::string& device, int fd, const char* path) {
  struct statx file {};
  if (::statx(fd, path, AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_TYPE | STATX_INO, &file) != 0 ||
      !S_ISREG(file.stx_mode) ||
      fmt::format("{}:{}", file.stx_dev_major, file.stx_dev_minor) != device)
    return std::nullopt;
  return Ino{file.stx_ino};
}

void list_descriptors(const std::string& device, const std::string& pattern,
                      std::vector<FoundDescriptor>& out) {
  glob_t links{};
  ::glob(pattern.c_str(), GLOB_NOSORT, nullptr, &links);
  for (const char* link : std::span(links.gl_pathv, links.gl_pathc)) {
    const std::optional<Ino> ino = inode_on(device, AT_FDCWD, link);
    struct stat access {};  // the link's permissions are the access mode; O_PATH has none
    if (!ino || ::lstat(link, &access) != 0 || (access.st_mode & (S_IRUSR | S_IWUSR)) == 0)
      continue;
    const int pid = std::stoi(link + std::strlen("/proc/"));
    if (pid == ::getpid()) continue;
    out.push_back({.pid = pid,
                   .number = std::stoi(std::strrchr(link, '/') + 1),
                   .ino = *ino,
                   .writes = (access.st_mode & S_IWUSR) != 0});
  }
  ::globfree(&links);
}

// Returns the borrowed descriptor, or -1.
int ask_handle(const std::string& device, FoundDescriptor& found) {
  const int process = static_cast<int>(::syscall(SYS_pidfd_open, found.pid, 0));
  if (process < 0) return -1;
  const int fd = static_cast<int>(::syscall(SYS_pidfd_getfd, process, found.number, 0));
  ::close(process);
  if (fd >= 0 && inode_on(device, fd, "") == found.ino) ::ioctl(fd, kHandleIoctl, &found.handle);
  struct flock test {};
  test.l_type = F_WRLCK;
  if (found.handle != 0 && ::fcntl(fd, F_OFD_GETLK, &test) == 0 && test.l_type == F_RDLCK)
    found.ofd_owner =
        static_cast<std::uint64_t>(test.l_len - 1) << 32 | static_cast<std::uint64_t>(test.l_start);
  return fd;
}

}  // namespace

DescriptorSearch::DescriptorSearch(rt::Runtime& runtime)
    : threads_(runtime, "holders", kMaxSearchThreads) {}

std::vector<FoundDescriptor> DescriptorSearch::list(std::set<int> pids) {
  return threads_.call(kListTimeout, [device = device_, pids = std::move(pids)] {
    std::vector<FoundDescriptor> found;
    if (pids.empty()) list_descriptors(device, "/proc/[0-9]*/fd/*", found);
    for (const int pid : pids) list_descriptors(device, fmt::format("/proc/{}/fd/*", pid), found);
    return found;
  });
}

void DescriptorSearch::ask_handles(std::vector<FoundDescriptor>& descriptors) {
  using Descriptors = std::vector<FoundDescriptor>;
  std::map<int, Descriptors> by_process;
  for (const FoundDescriptor& found : descriptors) by_process[found.pid].push_back(found);
  std::map<int, std::shared_ptr<rt::Future<Descriptors>>> results;
  for (const auto& [pid, wanted] : by_process) {
    const auto result = results[pid] = std::make_shared<rt::Future<Descriptors>>();
    threads_.submit(
        [device = device_, asked = wanted, result](ProcThreads::Mailbox& mailbox) mutable {
          std::vector<int> borrowed;
          for (FoundDescriptor& found : asked) borrowed.push_back(ask_handle(device, found));
          mailbox.post([result, asked] { result->set(asked); });
          for (const int fd : borrowed)
            if (fd >= 0) ::close(fd);
        });
  }
  descriptors.clear();
  const Time deadline = rt::now() + kAskTimeout;
  for (const auto& [pid, result] : results) {
    const Descriptors answer = result->wait_until(deadline) ? result->get() : by_process[pid];
    descriptors.insert(descriptors.end(), answer.begin(), answer.end());
  }
}

std::vector<Ino> DescriptorSearch::shared_mappings(int pid) {
  return threads_.call(kAskTimeout, [device = device_, pid] {
    std::vector<Ino> files;
    std::ifstream maps(fmt::format("/proc/{}/maps", pid));
    for (std::string line; std::getline(maps, line);) {
      std::istringstream fields(line);
      std::string range, access, offset;
      unsigned major = 0, minor = 0;
      char colon = 0;
      Ino ino;
      fields >> range >> access >> offset >> std::hex >> major >> colon >> minor >> std::dec >>
          ino.v;
      if (access.ends_with('s') && fmt::format("{}:{}", major, minor) == device)
        files.push_back(ino);
    }
    return files;
  });
}

ProcessDetails DescriptorSearch::details(int pid, int descriptor) {
  return threads_.call(kAskTimeout, [directory = fmt::format("/proc/{}/", pid), descriptor] {
    ProcessDetails out;
    std::error_code error;
    std::getline(std::ifstream(directory + "comm"), out.command);
    out.path = std::filesystem::read_symlink(directory + "fd/" + std::to_string(descriptor), error);
    for (std::filesystem::directory_iterator thread(directory + "task", error), end;
         !error && thread != end; thread.increment(error))
      out.threads.insert(std::stoi(thread->path().filename()));
    return out;
  });
}

bool DescriptorSearch::is_reused(fs::ProcessId id) {
  const fs::ProcessId now =
      threads_.call(kAskTimeout, [id] { return LineageReader::read_id(id.pid); });
  return now.pid != 0 && now != id;
}

int DescriptorSearch::process_of(int thread) {
  return threads_.call(kAskTimeout, [thread] { return read_process_id(thread); });
}

}  // namespace etcfs::fuse
