#include "block/reservations/topology.h"

#include <fcntl.h>
#include <linux/dm-ioctl.h>
#include <spdlog/fmt/fmt.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include <charconv>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>

#include "block/reservations/multipathd.h"
#include "block/uring_files.h"
#include "rt/worker.h"

namespace etcfs::block {
namespace {

using Path = std::filesystem::path;

constexpr std::int64_t kDefaultRetries = 5;  // of both sd and nvme

std::string text_of(const Path& file) {
  std::string line;
  std::getline(std::ifstream(file), line);
  return line;
}

std::int64_t number_of(const Path& file, std::int64_t fallback) {
  const std::string text = text_of(file);
  if (text == "off") return -1;
  std::from_chars(text.data(), text.data() + text.size(), fallback);
  return fallback;
}

bool present(const Path& path) { return ::access(path.c_str(), F_OK) == 0; }

Path resolved(const Path& path) {
  std::error_code error;
  return std::filesystem::canonical(path, error);
}

std::vector<Path> entries(const Path& directory) {
  std::vector<Path> found;
  std::error_code error;
  for (std::filesystem::directory_iterator it(directory, error), end; it != end;
       it.increment(error))
    found.push_back(it->path());
  std::ranges::sort(found);
  return found;
}

// Multipath is the only request-based target of device-mapper, so only its maps have "mq".
bool is_multipath(const Path& directory) {
  return present(directory / "dm") &&
         (present(directory / "mq") || text_of(directory / "dm/uuid").starts_with("mpath-"));
}

std::optional<DiskPath> as_disk(const Path& directory) {
  const std::string name = directory.filename(), state = text_of(directory / "device/state");
  if (present(directory / "device/scsi_disk"))
    return DiskPath{name, directory, Protocol::kScsi, state == "running"};
  // With native multipath, the namespace has no state and the kernel picks a controller.
  if (name.starts_with("nvme"))
    return DiskPath{name, directory, Protocol::kNvme, state.empty() || state == "live"};
  return std::nullopt;
}

void collect(const Path& directory, Topology& topology) {
  if (directory.empty()) return;
  if (present(directory / "partition")) {
    if (topology.part.empty()) topology.part = "a partition";
    return collect(directory.parent_path(), topology);
  }
  if (const auto disk = as_disk(directory)) return topology.paths.push_back(*disk);
  const std::vector<Path> lower = entries(directory / "slaves");
  if (is_multipath(directory)) {
    topology.multipath_maps.push_back(text_of(directory / "dm/name"));
  } else if (!lower.empty() && topology.part.empty() &&
             !text_of(directory / "dm/uuid").starts_with("CRYPT-LUKS")) {  // it fills its device
    topology.part = "a logical volume or other stacked device";
  }
  for (const Path& device : lower) collect(resolved(device), topology);
}

bool queues_without_path(const std::string& map) {
  struct Table {
    dm_ioctl header;
    char targets[64 * kKiB];
  };
  const auto table = std::make_unique<Table>();
  table->header.version[0] = DM_VERSION_MAJOR;
  table->header.data_size = sizeof(Table);
  table->header.data_start = sizeof(dm_ioctl);
  table->header.flags = DM_STATUS_TABLE_FLAG;
  map.copy(table->header.name, DM_NAME_LEN - 1);
  const Fd control(::open("/dev/mapper/control", O_RDONLY | O_CLOEXEC));
  return ::ioctl(control.get(), DM_TABLE_STATUS, table.get()) == 0 &&
         std::string_view(table->targets, sizeof table->targets).find("queue_if_no_path") !=
             std::string_view::npos;
}

// The files that hold the seconds for which a transport keeps requests while it reconnects.
std::vector<Path> reconnect_settings(const DiskPath& path) {
  std::vector<Path> files;
  const auto add = [&](const Path& owner, const char* setting) {
    const Path fast = owner / "fast_io_fail_tmo";
    if (present(owner / setting))
      files.push_back(number_of(fast, -1) >= 0 ? fast : owner / setting);
  };
  const Path device = resolved(Path(path.directory) / "device");
  add(device, "ctrl_loss_tmo");
  for (const Path& controller : entries(device)) add(controller, "ctrl_loss_tmo");
  for (Path above = device; above.has_relative_path(); above = above.parent_path()) {
    add(above / "iscsi_session" / above.filename(), "recovery_tmo");
    add(above / "fc_remote_ports" / above.filename(), "dev_loss_tmo");
  }
  return files;
}

// With native multipath, only the paths (nvme0c1n1 of nvme0n1) have a timeout. 0 if there is none.
std::int64_t nvme_timeout_ms(const DiskPath& path) {
  const Path directory = path.directory;
  const std::string suffix = path.name.substr(path.name.rfind('n'));
  std::int64_t longest = number_of(directory / "queue/io_timeout", 0);
  for (const Path& controller : entries(directory / "device"))
    for (const Path& disk : entries(controller))
      if (disk.string().ends_with(suffix))
        longest = std::max(longest, number_of(disk / "queue/io_timeout", 0));
  return longest;
}

// Timeout times attempts, in seconds. Negative if there is no limit.
std::int64_t retry_seconds(const DiskPath& path, const Path& sysfs) {
  const Path directory = path.directory, nvme = sysfs / "module/nvme_core/parameters";
  if (path.protocol == Protocol::kNvme) {
    std::int64_t timeout_ms = nvme_timeout_ms(path);
    if (timeout_ms == 0) timeout_ms = 1000 * number_of(nvme / "io_timeout", 30);
    return timeout_ms * (1 + number_of(nvme / "max_retries", kDefaultRetries)) / 1000;
  }
  std::int64_t retries = kDefaultRetries;
  for (const Path& disk : entries(directory / "device/scsi_disk"))
    retries = number_of(disk / "max_retries", retries);
  return retries < 0 ? -1 : number_of(directory / "device/timeout", 30) * (1 + retries);
}

// A setting that lets the kernel hold a request.
struct Delay {
  std::string device, cause;
  std::int64_t seconds = 0;  // negative: without limit
  std::string text() const {
    return fmt::format("{} can hold a request {} ({})", device,
                       seconds < 0 ? "without limit" : fmt::format("for {} s", seconds), cause);
  }
};

std::vector<Delay> delays_of(const DiskPath& path, const Path& sysfs) {
  std::vector<Delay> delays{{path.name, "timeout and max_retries", retry_seconds(path, sysfs)}};
  for (const Path& file : reconnect_settings(path))
    delays.push_back({path.name, file.filename(), number_of(file, 0)});
  return delays;
}

Delay queueing_delay(const std::string& map) {
  const std::int64_t seconds = queues_without_path(map) ? queueing_seconds(map, ask_multipathd) : 0;
  return {map, seconds < 0 ? "queue_if_no_path" : "no_path_retry and polling_interval", seconds};
}

// Logical volumes, encryption and partitions pass each request on, once.
bool passes_requests_on(const Path& directory) {
  const std::string uuid = text_of(directory / "dm/uuid");
  return uuid.starts_with("LVM-") || uuid.starts_with("CRYPT-") || uuid.starts_with("part");
}

// A request can meet all delays of a path in turn, and then those of the map's other paths.
Result<std::int64_t> longest_seconds(const Path& directory, const Path& sysfs) {
  if (present(directory / "partition")) return longest_seconds(directory.parent_path(), sysfs);
  std::vector<Delay> delays;
  std::int64_t total = 0;
  if (const auto disk = as_disk(directory)) {
    delays = delays_of(*disk, sysfs);
  } else {
    const std::vector<Path> lower = entries(directory / "slaves");
    const bool multipath = is_multipath(directory);
    if (lower.empty() || !(multipath || passes_requests_on(directory)))
      return invalid(directory.filename().string() + " has no known timeouts");
    if (multipath) delays.push_back(queueing_delay(text_of(directory / "dm/name")));
    for (const Path& device : lower) {
      ETCFS_TRY(const std::int64_t seconds, longest_seconds(resolved(device), sysfs));
      total = multipath ? total + seconds : std::max(total, seconds);
    }
  }
  for (const Delay& delay : delays) {
    if (delay.seconds < 0) return invalid(delay.text());
    total += delay.seconds;
  }
  return total;
}

bool has_hypervisor_flag(const Path& cpuinfo) {
  std::ifstream file(cpuinfo);
  for (std::string line; std::getline(file, line);)
    if (line.starts_with("flags")) return (line + ' ').find(" hypervisor ") != std::string::npos;
  return false;
}

// Only x86 has that flag, and a hypervisor can hide it.
bool has_virtual_hardware(const Path& sysfs) {
  const std::string model = text_of(sysfs / "class/dmi/id/sys_vendor") + ' ' +
                            text_of(sysfs / "class/dmi/id/product_name");
  if (model.starts_with("Amazon EC2")) return model.find("metal") == std::string::npos;
  for (const char* word : {"QEMU", "KVM", "VMware", "Virtual", "Xen", "OpenStack", "Parallels"})
    if (model.find(word) != std::string::npos) return true;
  return !entries(sysfs / "bus/virtio/devices").empty() || present(sysfs / "hypervisor/type") ||
         present(sysfs / "firmware/devicetree/base/hypervisor");
}

}  // namespace

std::string sysfs_directory(const std::string& device) {
  return rt::offload([device]() -> std::string {
    struct stat status {};
    if (::stat(device.c_str(), &status) != 0 || !S_ISBLK(status.st_mode)) return {};
    return resolved(
        fmt::format("/sys/dev/block/{}:{}", major(status.st_rdev), minor(status.st_rdev)));
  });
}

Topology topology_of(const std::string& directory) {
  return rt::offload([directory] {
    Topology topology;
    collect(directory, topology);
    return topology;
  });
}

std::vector<std::string> io_timeout_warnings(const Topology& topology, Nanos limit,
                                             const std::string& sysfs) {
  std::vector<std::string> warnings;
  const auto check = [&](const Delay& delay) {
    if (delay.seconds < 0 || delay.seconds > limit / 1s) warnings.push_back(delay.text());
  };
  for (const DiskPath& path : topology.paths) std::ranges::for_each(delays_of(path, sysfs), check);
  for (const std::string& map : topology.multipath_maps) check(queueing_delay(map));
  return warnings;
}

// A virtual machine's timers stand still while its requests wait in the hypervisor.
meta::WriteBound write_bound_of(const std::string& directory, const std::string& root) {
  const Path sysfs = Path(root) / "sys";
  if (has_hypervisor_flag(Path(root) / "proc/cpuinfo") || has_virtual_hardware(sysfs))
    return {.unbounded = "the host is a virtual machine, which can be paused"};
  if (directory.empty()) return {.unbounded = "the device is not a block device in sysfs"};
  const Result<std::int64_t> seconds = longest_seconds(directory, sysfs);
  if (!seconds) return {.unbounded = seconds.message()};
  return {.limit = std::chrono::seconds(std::max<std::int64_t>(*seconds, 1))};
}

}  // namespace etcfs::block
