#include "fuse/holders/descriptor_search.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <glob.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cstring>
#include <fstream>
#include <map>
#include <mutex>
#include <optional>
#include <sstream>

#include "fuse/thread_pool.h"
#include "rt/post_fd.h"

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
  return fd;
}

}  // namespace

struct DescriptorSearch::Threads {
  explicit Threads(rt::Runtime& r) : runtime(r) { pool.keep(rt::post_fd(r)); }

  template <class T>
  using Promise = std::shared_ptr<rt::Future<T>>;

  // From a thread. The runtime may be gone by then.
  template <class T>
  void deliver(Promise<T> promise, T value) {
    const std::lock_guard lock(mutex);
    if (!closed)
      runtime.post(
          [promise = std::move(promise), value = std::move(value)] { promise->set(value); });
  }

  rt::Runtime& runtime;
  ThreadPool pool{"holders", kMaxSearchThreads};
  std::mutex mutex;
  bool closed = false;  // guarded by mutex
};

DescriptorSearch::DescriptorSearch(rt::Runtime& runtime)
    : threads_(std::make_shared<Threads>(runtime)) {}

DescriptorSearch::~DescriptorSearch() {
  const std::lock_guard lock(threads_->mutex);
  threads_->closed = true;
}

std::vector<FoundDescriptor> DescriptorSearch::list(std::set<int> pids) {
  const auto result = std::make_shared<rt::Future<std::vector<FoundDescriptor>>>();
  threads_->pool.submit([threads = threads_, device = device_, pids = std::move(pids), result] {
    std::vector<FoundDescriptor> found;
    if (pids.empty()) list_descriptors(device, "/proc/[0-9]*/fd/*", found);
    for (const int pid : pids) list_descriptors(device, fmt::format("/proc/{}/fd/*", pid), found);
    threads->deliver(result, std::move(found));
  });
  if (!result->wait_until(rt::now() + kListTimeout)) return {};
  return result->get();
}

void DescriptorSearch::ask_handles(std::vector<FoundDescriptor>& descriptors) {
  using Descriptors = std::vector<FoundDescriptor>;
  std::map<int, Descriptors> by_process;
  for (const FoundDescriptor& found : descriptors) by_process[found.pid].push_back(found);
  std::map<int, Threads::Promise<Descriptors>> results;
  for (const auto& [pid, wanted] : by_process) {
    const auto result = results[pid] = std::make_shared<rt::Future<Descriptors>>();
    threads_->pool.submit([threads = threads_, device = device_, asked = wanted, result]() mutable {
      std::vector<int> borrowed;
      for (FoundDescriptor& found : asked) borrowed.push_back(ask_handle(device, found));
      threads->deliver(result, std::move(asked));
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
  const auto result = std::make_shared<rt::Future<std::vector<Ino>>>();
  threads_->pool.submit([threads = threads_, device = device_, pid, result] {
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
    threads->deliver(result, std::move(files));
  });
  return result->wait_until(rt::now() + kAskTimeout) ? result->get() : std::vector<Ino>();
}

}  // namespace etcfs::fuse
