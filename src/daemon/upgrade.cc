#include "daemon/upgrade.h"

#include <fcntl.h>
#include <fmt/ranges.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <climits>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "base/log.h"
#include "base/memory_file.h"
#include "meta/schema/features.h"
#include "os/descriptor_messages.h"

namespace etcfs::daemon {
namespace {

constexpr const char* kGoOn =
    "ETCFS_GO_ON";  // three descriptors, 1 for the background, directory, node, mount point
constexpr const char* kJournal = "ETCFS_REQUEST_JOURNAL";  // descriptor, last_to_serve()
constexpr const char* kBarrier = "ETCFS_SYNC_BARRIER";     // two descriptors
constexpr const char* kProxyStore = "ETCFS_PROXY_STORE";   // descriptor
constexpr const char* kLayout = "ETCFS_MEMORY_LAYOUT";
constexpr const char* kUuid = "ETCFS_MOUNTED_UUID";
constexpr std::size_t kLayoutWord = MemoryFile::kWords;  // the first behind the named ones

std::uint64_t word_of(int fd, std::size_t index) {
  std::uint64_t word = 0;
  return ::pread(fd, &word, sizeof word, index * sizeof word) == sizeof word ? word : 0;
}

std::uint64_t layout_of(int fd) { return word_of(fd, kLayoutWord); }

// Follows the layout if the mount supports ACLs. The kernel then leaves the umask to the daemon,
// which release 0.1 does not apply; that release rejects the suffix.
constexpr const char* kAclSuffix = "+acl";
// Follows if the mount has a sync barrier. Release 0.2 would not serve it, and sync would hang.
constexpr std::string_view kBarrierLayoutSuffix = "+barrier";
// Follows while the node has proxies for directory locks. Release 0.4 would never release them.
constexpr std::string_view kProxiesLayoutSuffix = "+proxies";

// 0 on failure.
std::uint64_t our_layout() {
  const int fd = ::memfd_create("layout", MFD_CLOEXEC);
  const std::uint64_t layout = MemoryFile::create(fd, 1) ? layout_of(fd) : 0;
  ::close(fd);
  return layout;
}

// The check may hang on the device, and the supervisor must not: it gives up after a time, or as
// soon as its serving process has ended.
bool check_succeeds(pid_t checker) {
  constexpr int kPollMs = 5, kLimitMs = 15'000;
  for (int waited = 0; waited < kLimitMs; waited += kPollMs) {
    siginfo_t ended{};
    if (::waitid(P_ALL, 0, &ended, WEXITED | WNOHANG | WNOWAIT) != 0) break;
    if (int status = -1; ended.si_pid == checker)
      return ::waitpid(checker, &status, 0) == checker && status == 0;
    if (ended.si_pid != 0) break;
    ::poll(nullptr, 0, kPollMs);
  }
  ETCFS_LOG_WARN("reload refused",
                 log::field("why", "its check timed out or was interrupted by a restart"));
  ::kill(checker, SIGKILL);
  return false;
}

void inherit(int fd) { ::fcntl(fd, F_SETFD, 0); }

// Release 0.1 has no request journal. After a downgrade to it, it passes on an outdated one.
int inherited_journal(const Supervised& supervised) {
  const char* text = std::getenv(kJournal);
  int fd = -1;
  unsigned long long writer = 0;
  if (!text || std::sscanf(text, "%d %llu", &fd, &writer) != 2) return -1;
  ::unsetenv(kJournal);
  if (writer == last_to_serve(supervised) && ::fcntl(fd, F_SETFD, FD_CLOEXEC) == 0) return fd;
  ::close(fd);
  return -1;
}

void inherit_barrier(Supervised& supervised) {
  const char* text = std::getenv(kBarrier);
  if (!text || std::sscanf(text, "%d %d", &supervised.barrier[0], &supervised.barrier[1]) != 2)
    return;
  ::unsetenv(kBarrier);
  for (int fd : supervised.barrier) ::fcntl(fd, F_SETFD, FD_CLOEXEC);
}

int inherited_proxy_store() {
  const char* text = std::getenv(kProxyStore);
  int fd = -1;
  if (!text || std::sscanf(text, "%d", &fd) != 1) return -1;
  ::unsetenv(kProxyStore);
  return ::fcntl(fd, F_SETFD, FD_CLOEXEC) == 0 ? fd : -1;
}

}  // namespace

std::string uuid_of(const Supervised& supervised) {
  const int fd = supervised.memory[word_of(supervised.memory[0], MemoryFile::kSealed) != 0 ? 0 : 1];
  const std::uint64_t words[] = {word_of(fd, MemoryFile::kFilesystem),
                                 word_of(fd, MemoryFile::kFilesystem + 1)};
  const auto* bytes = reinterpret_cast<const unsigned char*>(words);
  return fmt::format("{:02x}", fmt::join(bytes, bytes + sizeof words, ""));
}

bool has_our_layout(const Supervised& supervised) {
  const std::uint64_t ours = our_layout();
  const auto fits = [ours](int fd) {
    const std::uint64_t layout = layout_of(fd);
    return layout == 0 || layout == ours;
  };
  return fits(supervised.memory[0]) && fits(supervised.memory[1]);
}

Program::Program(int argc, char** argv) : args_(argv, argv + argc) {
  char text[PATH_MAX];
  const ssize_t n = ::readlink("/proc/self/exe", text, sizeof text);
  if (n > 0) path_.assign(text, static_cast<std::size_t>(n));
  if (::getcwd(text, sizeof text)) directory_ = text;
}

bool Program::can_replace_us(const Supervised& supervised) const {
  std::uint64_t layout = 0;
  for (int fd : supervised.memory)
    if (layout == 0) layout = layout_of(fd);
  const std::uint64_t features = word_of(supervised.memory[0], MemoryFile::kMountFeatures) |
                                 word_of(supervised.memory[1], MemoryFile::kMountFeatures);
  std::string wanted = std::to_string(layout) + (features & meta::kFeatureAcl ? kAclSuffix : "");
  if (has_barrier(supervised)) wanted += kBarrierLayoutSuffix;
  takes_proxies_ = os::has_message(supervised.proxy_store);
  if (takes_proxies_) wanted += kProxiesLayoutSuffix;
  const pid_t child = ::fork();
  if (child == 0) {
    ::setenv(kLayout, wanted.c_str(), 1);
    ::setenv(kUuid, uuid_of(supervised).c_str(), 1);
    const int null = ::open("/dev/null", O_RDWR);
    for (int fd : {0, 1}) ::dup2(null, fd);  // what it does not like it says in our log
    if (::chdir(directory_.c_str()) == 0) run();
    ::_exit(127);
  }
  if (child > 0 && check_succeeds(child)) return true;
  ETCFS_LOG_WARN("reload refused: the new program failed its check, so the running one stays",
                 log::field("path", path_));
  return false;
}

void Program::run() const {
  std::vector<char*> argv;
  for (const std::string& arg : args_) argv.push_back(const_cast<char*>(arg.c_str()));
  argv.push_back(nullptr);
  ::execv(path_.c_str(), argv.data());
}

void Program::become(const Supervised& s, const std::string& mountpoint, const std::string& node,
                     bool background) const {
  for (int fd : {s.fuse_fd, s.memory[0], s.memory[1], s.request_journal}) inherit(fd);
  ::setenv(kJournal, fmt::format("{} {}", s.request_journal, last_to_serve(s)).c_str(), 1);
  if (has_barrier(s)) {
    for (int fd : s.barrier) inherit(fd);
    ::setenv(kBarrier, fmt::format("{} {}", s.barrier[0], s.barrier[1]).c_str(), 1);
  }
  if (takes_proxies_) {
    inherit(s.proxy_store);
    ::setenv(kProxyStore, std::to_string(s.proxy_store).c_str(), 1);
  }
  const std::string left = std::to_string(s.fuse_fd) + ' ' + std::to_string(s.memory[0]) + ' ' +
                           std::to_string(s.memory[1]) + ' ' + (background ? '1' : '0') + ' ' +
                           directory_ + '\n' + node + '\n' + mountpoint;
  ::setenv(kGoOn, left.c_str(), 1);
  run();
  ETCFS_LOG_ERROR("reload failed: the new program cannot be started; the old one keeps running",
                  log::field("path", path_), log::field("error", std::strerror(errno)));
  ::unsetenv(kGoOn);
  ::unsetenv(kProxyStore);
  ::fcntl(s.proxy_store, F_SETFD, FD_CLOEXEC);
}

std::optional<Continued> continued() {
  const char* left = std::getenv(kGoOn);
  if (!left) return std::nullopt;
  Continued out;
  int background = 0, used = 0;
  if (std::sscanf(left, "%d %d %d %d %n", &out.supervised.fuse_fd, &out.supervised.memory[0],
                  &out.supervised.memory[1], &background, &used) != 4)
    return std::nullopt;
  const std::string rest = left + used;
  const std::size_t line = rest.find('\n');
  const std::size_t next = line == std::string::npos ? line : rest.find('\n', line + 1);
  if (next == std::string::npos) return std::nullopt;
  ::unsetenv(kGoOn);
  out.background = background != 0;
  out.node = rest.substr(line + 1, next - line - 1);
  out.mountpoint = rest.substr(next + 1);
  if (::chdir(rest.substr(0, line).c_str()) != 0 && ::chdir("/") != 0) return std::nullopt;
  for (int fd : {out.supervised.fuse_fd, out.supervised.memory[0], out.supervised.memory[1]})
    ::fcntl(fd, F_SETFD, FD_CLOEXEC);
  out.supervised.request_journal = inherited_journal(out.supervised);
  inherit_barrier(out.supervised);
  out.supervised.proxy_store = inherited_proxy_store();
  return out;
}

std::string mounted_uuid() {
  const char* uuid = std::getenv(kUuid);
  return uuid ? uuid : "";
}

std::optional<int> asked_for_layout() {
  const char* text = std::getenv(kLayout);
  if (!text) return std::nullopt;
  std::string_view wanted = text;
  for (const std::string_view suffix : {kProxiesLayoutSuffix, kBarrierLayoutSuffix})
    if (wanted.ends_with(suffix)) wanted.remove_suffix(suffix.size());
  const std::string ours = std::to_string(our_layout());
  return ours == wanted || ours + kAclSuffix == wanted ? 0 : 1;
}

}  // namespace etcfs::daemon
