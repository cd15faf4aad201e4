#include "fuse/procfs/host_locks.h"

#include <dirent.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <vector>

#include "fuse/holders/lineage_reader.h"
#include "fuse/procfs/kernel_locks.h"
#include "fuse/procfs/mappings.h"
#include "fuse/protocol.h"
#include "input/mounts.h"

namespace etcfs::fuse {
namespace {

constexpr unsigned kMaxProcReaders = 16;
constexpr Nanos kProcTimeout = 3s;
constexpr Nanos kProcessOfThreadLifetime = 2s;  // an id is not used again so soon

// The line is "lock:\t1: FLOCK  ADVISORY  WRITE 1234 00:2f:5678 0 EOF".
fs::FlockMode read_flock(std::int32_t thread, const char* descriptor) {
  const std::string path = fmt::format("/proc/{}/fdinfo/{}", thread, descriptor);
  const int fd = ::open(path.c_str(), O_RDONLY | O_CLOEXEC);
  if (fd < 0) return fs::FlockMode::kNone;
  std::array<char, 512> buffer{};
  const ssize_t bytes = ::read(fd, buffer.data(), buffer.size());
  ::close(fd);
  std::string_view line(buffer.data(), static_cast<std::size_t>(std::max<ssize_t>(bytes, 0)));
  line.remove_prefix(std::min(line.find(" FLOCK "), line.size()));
  line = line.substr(0, line.find('\n'));
  if (line.empty()) return fs::FlockMode::kNone;
  return line.find(" WRITE ") == std::string_view::npos ? fs::FlockMode::kShared
                                                        : fs::FlockMode::kExclusive;
}

std::optional<fs::OpenDirectories> search_descriptors(const std::string& device,
                                                      std::int32_t thread) {
  fs::OpenDirectories open;
  DIR* const list = ::opendir(fmt::format("/proc/{}/fd", thread).c_str());
  if (!list) return open;  // it has exited, or the daemon may not look at it
  while (const dirent* entry = ::readdir(list)) {
    if (entry->d_name[0] == '.') continue;
    open.descriptors++;
    struct statx file {};
    if (::statx(::dirfd(list), entry->d_name, AT_STATX_DONT_SYNC, STATX_TYPE | STATX_INO, &file) !=
            0 ||
        !S_ISDIR(file.stx_mode) ||
        input::device_name(file.stx_dev_major, file.stx_dev_minor) != device)
      continue;
    open.directories++;
    fs::FlockMode& mode = open.locks[to_ino(file.stx_ino)];
    mode = std::max(mode, read_flock(thread, entry->d_name));
  }
  ::closedir(list);
  return open;
}

fs::FlockTable directory_flocks(const KernelLockTable& locks, const LockProxies::All& proxies) {
  fs::FlockTable table{.host_locks = locks.lines};
  for (const KernelLock& lock : locks.on_device) {
    const Ino ino = to_ino(lock.ino.v);
    const auto proxy = proxies.find(ino);  // an earlier serving process may have taken it
    const bool own = lock.pid == ::getpid() ||
                     (proxy != proxies.end() && proxy->second.taker == lock.pid && !lock.waits);
    if (lock.kind != KernelLock::Kind::kFlock || !ino.is_directory() || own) continue;
    fs::LocalFlock& local = table.directories[ino];
    fs::FlockMode& mode = lock.waits ? local.wanted : local.held;
    mode = std::max(mode, lock.exclusive ? fs::FlockMode::kExclusive : fs::FlockMode::kShared);
  }
  return table;
}

std::vector<SharedMapping> mappings_of(const std::string& device, std::int32_t process, Ino file) {
  std::vector<SharedMapping> mappings = writable_mappings(device, process);
  std::erase_if(mappings, [file](const SharedMapping& mapping) { return mapping.file != file; });
  return mappings;
}

// The file `syscall` has the number of the call, and then its hexadecimal arguments.
void signal_futex_waiters(std::int32_t process, const std::vector<SharedMapping>& ranges) {
  std::error_code error;
  for (std::filesystem::directory_iterator thread(fmt::format("/proc/{}/task", process), error),
       end;
       !error && thread != end; thread.increment(error)) {
    long call = 0;
    std::uint64_t address = 0;
    std::ifstream(thread->path() / "syscall") >> call >> std::hex >> address;
    for (const SharedMapping& range : ranges)
      if (call == SYS_futex && range.begin <= address && address < range.end)
        ::syscall(SYS_tgkill, process, std::stoi(thread->path().filename()), SIGBUS);
  }
}

}  // namespace

HostLocks::HostLocks(rt::Runtime& runtime)
    : readers_(runtime, "host-locks", kMaxProcReaders), proxies_(runtime) {}

std::int32_t HostLocks::process_of(std::int32_t thread) {
  if (thread <= 0) return 0;
  if (rt::now() >= processes_expire_) {
    processes_.clear();
    processes_expire_ = rt::now() + kProcessOfThreadLifetime;
  }
  const auto [known, is_new] = processes_.try_emplace(thread, 0);
  if (is_new)
    if (const std::int32_t process = read_process_id(thread); process != ::getpid())
      known->second = process;
  return known->second;
}

std::optional<fs::FlockTable> HostLocks::read_flocks() {
  if (mount_.device.empty()) return std::nullopt;
  return readers_.call(kProcTimeout, [device = mount_.device, proxies = proxies_.all()] {
    return std::optional(directory_flocks(read_kernel_locks(device), proxies));
  });
}

std::optional<fs::OpenDirectories> HostLocks::read_directories(std::int32_t thread) {
  if (mount_.device.empty() || thread <= 0) return std::nullopt;
  return readers_.call(kProcTimeout, [device = mount_.device, thread] {
    return search_descriptors(device, thread);
  });
}

bool HostLocks::maps_writable(std::int32_t process, Ino file) {
  return readers_.call(kProcTimeout, [device = mount_.device, process, file] {
    return !mappings_of(device, process, file).empty();
  });
}

void HostLocks::end_futex_waits(std::int32_t process, Ino file) {
  readers_.submit([device = mount_.device, process, file](ProcThreads::Mailbox&) {
    signal_futex_waiters(process, mappings_of(device, process, file));
  });
}

Result<void> HostLocks::set_proxy(Ino directory, fs::FlockMode mode) {
  if (mount_.device.empty()) return Reason::kNotSupported;
  return proxies_.set(mount_, directory, mode);
}

std::map<Ino, fs::FlockMode> HostLocks::proxies() const {
  std::map<Ino, fs::FlockMode> modes;
  for (const auto& [directory, proxy] : proxies_.all()) modes[directory] = proxy.mode;
  return modes;
}

}  // namespace etcfs::fuse
