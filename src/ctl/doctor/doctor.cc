// etcfsctl doctor: the checks of the host, the device and the filesystem, and the report.
#include <fcntl.h>
#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <fstream>
#include <sstream>
#include <system_error>

#include "base/log.h"
#include "block/reservations/operations.h"
#include "block/reservations/topology.h"
#include "block/uring_device.h"
#include "cluster/reservation_agent.h"
#include "ctl/backup/backup_age.h"
#include "ctl/check_device.h"
#include "ctl/doctor/checks.h"
#include "ctl/doctor/kernel_checks.h"
#include "ctl/doctor/server_checks.h"
#include "ctl/mkfs_device.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/output.h"
#include "ctl/overview.h"
#include "ctl/scrub/integrity.h"
#include "ctl/top/mount_state.h"
#include "ctl/verb.h"
#include "input/mounts.h"
#include "input/values.h"
#include "meta/schema/features.h"
#include "volume/catalog.h"

namespace etcfs::ctl {
namespace doctor {
namespace {

using enum Level;
constexpr block::UringDevice::Options kReadOnly{.allow_file = true, .read_only = true};
constexpr Nanos kHeartbeatWait = 1200ms;

Check check_kernel() {
  utsname host{};
  ::uname(&host);
  std::pair<int, int> version;
  char dot = 0;
  std::istringstream(host.release) >> version.first >> dot >> version.second;
  const std::string detail = fmt::format("Linux {}", host.release);
  return verdict("kernel", version >= std::pair(5, 10), kError, detail, "Use Linux 5.10 or later.");
}

std::optional<MountKind> kind_of_mount(const Common& common) {
  const auto mount = input::mount_of_path(common.mountpoint);
  if (!mount || common.mountpoint.empty()) return std::nullopt;
  return MountKind{.fuseblk = !mount->device.starts_with("0:"),
                   .has_barrier = common.setting("sync-barrier") == "true"};
}

Check check_control_file(const char* name, const std::string& path, Level level,
                         const char* advice) {
  const int fd = ::open(path.c_str(), O_RDWR | O_CLOEXEC);
  const int error = errno;
  if (fd < 0) return {name, level, path + ": " + std::generic_category().message(error), advice};
  ::close(fd);
  return {name, kOk, path};
}

// A kernel that allows io_uring gets as far as rejecting the null pointer.
Check check_io_uring() {
  const int error = ::syscall(SYS_io_uring_setup, 1, nullptr) < 0 ? errno : 0;
  if (error == EFAULT) return {"io-uring", kOk, "available"};
  return {
      "io-uring", kWarning, std::generic_category().message(error),
      "Device I/O falls back to threads. Check kernel.io_uring_disabled and the seccomp profile."};
}

Check check_reading(const std::string& path) {
  const char* const advice =
      "Check the path, run as root, and use a device that allows direct I/O in 4 KiB blocks.";
  const auto device = block::UringDevice::open(path, kReadOnly);
  block::Buffer buffer = block::Buffer::allocate(kBlockBytes);
  const Time begin = rt::now();
  const Result<void> read = device ? (*device)->read(0, buffer.span()) : device.error();
  if (!read)
    return {"device", kError, fmt::format("{}: {}", path, reason_text(read.error())), advice};
  const std::chrono::duration<double, std::milli> took = rt::now() - begin;
  return verdict("device", (*device)->is_block_device(), kWarning,
                 fmt::format("{}: {}, one read took {:.1f} ms", path,
                             human_bytes((*device)->size_bytes()), took.count()),
                 "Other hosts cannot share a regular file. Use a shared block device.");
}

Check check_reservations(const Common& common, const std::string& path) {
  const block::ReservationReport found = block::inspect_reservations(path);
  const std::string agent = common.setting("fence-agent");
  if (agent == "pr")
    return verdict("reservations", found.unusable.empty(), kError, found.summary(),
                   "Use a whole disk with persistent reservations, or another fence agent.");
  if (found.shuts_out_this_host())
    return {"reservations", agent.empty() ? kWarning : kError, found.summary(),
            "This host cannot write. Mount with --fence-agent pr, or see '" +
                common.command("reservations") + "'."};
  return {"reservations", kOk, found.summary(),
          agent.starts_with("command:")
              ? ""
              : "Without a fence agent, a dead node's space waits for 'etcfsctl fenced'."};
}

// Returns whether the device can be read.
bool check_device(const Common& common, const std::string& path, Checks& checks) {
  bool readable = false;
  rt::Runtime runtime({.stack_bytes = kMiB});
  rt::Group group(runtime, "doctor");
  group.spawn([&] {
    checks.push_back(check_reading(path));
    readable = checks.back().level != kError;
    if (readable) checks.push_back(check_reservations(common, path));
    runtime.stop();
  });
  runtime.run();
  return readable;
}

Check check_identity(const Context& context, const std::string& path) {
  const auto error = [](const std::string& why) {
    return Check{"identity", kError, why, "No node can mount this device."};
  };
  const auto state = inspect_device(context, path);
  if (!state) return error(state.message());
  if (state->verdict() == block::DeviceVerdict::kIdentityMissing)
    if (const auto found = find_signature(path); found && !found->what.empty())
      return error(fmt::format("{} holds other data ({}) and no EtcFS identity; check the path",
                               path, found->what));
  if (state->verdict() != block::DeviceVerdict::kMatches)
    return error(path + " " +
                 state->explain(context.common.fs_name, context.common.offline_options(path)));
  const auto bytes = device_bytes(path);
  if (!bytes) return error(path + " " + bytes.message());
  if (*bytes / kBlockBytes < state->super.device_blocks)
    return {"identity", kError, path + " is smaller than the filesystem",
            "Rescan the device on this host, or restore its size."};
  return {"identity", kOk, "the device belongs to this filesystem"};
}

// How long the survivors would wait for the writes of this host, by its settings or its heartbeat.
std::optional<Nanos> timer_of_this_host(const Common& common, const Overview& overview) {
  if (const auto set = input::parse_duration(common.setting("longest-request"))) return *set;
  std::string boot_id;
  std::getline(std::ifstream("/proc/sys/kernel/random/boot_id"), boot_id);
  for (const NodeInfo& node : overview.nodes)
    if (node.live && node.beat && node.beat->boot_id == boot_id && node.beat->write_bound.exists())
      return node.beat->write_bound.limit;
  return std::nullopt;
}

Check check_timeouts(const Common& common, const Overview& overview, const std::string& path) {
  std::optional<std::string> mounted;  // one node's agent fences for all
  for (const NodeInfo& node : overview.nodes)
    if (node.live && mounted.value_or("").empty()) mounted = node.live->fence_agent;
  const std::string agent = mounted.value_or(common.setting("fence-agent"));
  if (!cluster::needs_bounded_requests(agent, overview.super.incompatible_features))
    return {"io-timeouts", kOk, "reservations keep out late writes"};
  const bool reserves = agent == cluster::kReservationAgent;
  const std::string directory = block::sysfs_directory(path);
  const meta::WriteBound bound = block::write_bound_of(directory);
  const auto states_no_bound = [](const NodeInfo& node) {
    return node.live && node.beat && !node.beat->write_bound.stated();
  };
  // Nodes of release 0.4 and older wait for their own `longest-request`, whatever others publish.
  const bool older = reserves || std::ranges::any_of(overview.nodes, states_no_bound);
  const std::optional<Nanos> timer =
      older ? input::parse_duration(common.setting("longest-request")).value_or(30s)
            : timer_of_this_host(common, overview);
  if (timer) {
    auto warnings = block::io_timeout_warnings(block::topology_of(directory), *timer);
    if (older && warnings.empty() && !bound.exists()) warnings.push_back(bound.unbounded);
    if (warnings.empty())
      return {"io-timeouts", kOk, fmt::format("none exceeds the wait of {} s", *timer / 1s)};
    return {"io-timeouts", kWarning, fmt::format("{}", fmt::join(warnings, "; ")),
            older
                ? "Older releases wait only for longest-request. Run '" +
                      common.command("upgrade") + "' once all nodes run this release."
                : "Lower these timeouts, remove or raise longest-request, or use fence-agent=pr."};
  }
  if (bound.exists())
    return {"io-timeouts", kOk,
            fmt::format("in-place files wait {} s after this host's death", bound.limit / 1s)};
  return verdict("io-timeouts", !agent.empty() && agent != "none", kWarning,
                 "in-place files wait for a proof after this host's death: " + bound.unbounded,
                 "For a failover without 'etcfsctl fenced', use a fence agent.");
}

void check_before_mkfs(const Context& context, const std::string& device, Checks& checks) {
  const auto taken = name_taken(context.kv, context.keys, context.deadline());
  if (!taken || *taken)
    return checks.push_back({"filesystem", kError, "its record 'super' is missing",
                             "Run '" + context.common.command("fsck") +
                                 "', or repeat an interrupted 'etcfsctl destroy'."});
  checks.push_back({"filesystem", kWarning,
                    fmt::format("'{}' does not exist", context.common.fs_name),
                    "Check --fs, or create it with 'etcfsctl mkfs' if it is new. If its etcd was "
                    "lost, do not run mkfs: recover it with 'etcfsctl restore'."});
  if (device.empty()) return;
  const auto found = find_signature(device);
  const std::string why = found ? found->what : found.message();
  checks.push_back(
      verdict("device-contents", why.empty(), kWarning, why.empty() ? "no signature found" : why,
              "Make sure that this is the right device: 'mkfs --force' destroys its data."));
}

Check check_nodes(const Common& common, const Overview& overview) {
  std::vector<std::string> dead;
  for (const NodeInfo& node : overview.nodes)
    if (node.dead.arenas > 0 || node.fence ||
        (node.state == NodeInfo::State::kSilent && !node.suspended()))
      dead.push_back(node.name);
  if (dead.empty()) return {"dead-nodes", kOk, "no dead node holds space"};
  return {
      "dead-nodes", kWarning,
      fmt::format("{} held by {}", human_bytes(overview.space.dead_node_bytes),
                  fmt::join(dead, ", ")),
      "A node that still runs joins again by itself. For a host that is off or detached, run '" +
          common.command("fenced NODE") + "'."};
}

Check check_backup(const Context& context) {
  const auto age = backup::backup_age(context);
  if (!age) return {"backup", kSkipped, std::string(reason_text(age.error()))};
  return verdict("backup", age->recent, kWarning, age->text,
                 "The files cannot be read without etcd's data. Run 'etcfsctl backup' daily, "
                 "for example with etcfs-backup@.timer.");
}

Check check_integrity(const Context& context) {
  const auto integrity = read_integrity(context);
  if (!integrity) return {"data", kSkipped, std::string(reason_text(integrity.error()))};
  return verdict("data", !integrity->has_damage(), kWarning, integrity->text(),
                 "'" + context.common.command("scrub status") +
                     "' lists the damage. See docs/runbooks/damaged-data.md.");
}

bool has_in_place_volume(const Context& context) {
  const Time deadline = context.deadline();
  const volume::Catalog catalog(context.kv, context.keys, [deadline] {
    return rt::now() < deadline ? Result<void>() : Reason::kTimeout;
  });
  const auto volumes = catalog.volumes();
  return !volumes || std::ranges::any_of(*volumes, [](const auto& item) {
    return item.second.overwrite == meta::Overwrite::kInPlace;
  });
}

// Adds the source of each live node's mount to `sources`.
void check_filesystem(const Context& context, const std::string& device, Checks& checks,
                      std::map<NodeName, std::string>& sources) {
  const auto overview = load_overview(context.kv, context.keys, kHeartbeatWait, context.deadline());
  if (!overview && overview.error() == Reason::kNotFound)
    return check_before_mkfs(context, device, checks);
  if (!overview || !overview->damaged.empty())
    return checks.push_back(
        {"filesystem", kError,
         std::string(reason_text(overview ? Reason::kCorrupt : overview.error())),
         "Run '" + context.common.command("check") + "'."});
  const meta::Super& super = overview->super;
  const SpaceInfo& space = overview->space;
  checks.push_back(verdict("filesystem", (meta::kKnownFeatures & ~super.incompatible_features) == 0,
                           kWarning,
                           fmt::format("'{}', {} inodes", context.common.fs_name, overview->inodes),
                           "Some features are off. Run '" + context.common.command("upgrade") +
                               "' once all nodes run this release."));
  checks.push_back(
      verdict("space", space.available_blocks >= space.total_blocks / 10, kWarning,
              fmt::format("{} of {} available{}", human_bytes(space.available_blocks * kBlockBytes),
                          human_bytes(space.total_blocks * kBlockBytes), retained_text(space)),
              fmt::format("Delete files{}, grow the device or free the space of dead nodes.",
                          space.retained_blocks > 0 ? " or snapshots" : "")));
  checks.push_back(check_backup(context));
  checks.push_back(check_integrity(context));
  checks.push_back(check_nodes(context.common, *overview));
  for (const NodeInfo& node : overview->nodes)
    if (node.suspended())
      checks.push_back(
          {"suspended-node", kWarning, node.name + " has its etcd lease but sends no heartbeats",
           "Check etcd's alarms and the node's log. Do not stop it: it may hold unsynced data."});
  for (const NodeInfo& node : overview->nodes)
    if (!node.trouble().empty())
      checks.push_back({"unhealthy-node", kWarning, node.name + " is unhealthy: " + node.trouble(),
                        "See docs/runbooks/unhealthy-node.md."});
  for (const NodeInfo& node : overview->nodes)
    if (node.live && !node.live->source.empty()) sources[node.name] = node.live->source;
  check_peer_channel(*overview, checks);
  if (device.empty()) return;
  checks.push_back(check_identity(context, device));
  if (super.overwrite == meta::Overwrite::kInPlace || has_in_place_volume(context))
    checks.push_back(check_timeouts(context.common, *overview, device));
}

int report(const Checks& checks, bool as_json, std::ostream& out) {
  constexpr std::array kLevels{"ok", "skipped", "warning", "error"};
  const bool healthy = std::ranges::count(checks, kError, &Check::level) == 0;
  Table table({"RESULT", "CHECK", "DETAIL"});
  Json json;
  json.begin_object().field("ok", healthy).begin_array("checks");
  for (const Check& check : checks) {
    const char* const level = kLevels.at(static_cast<std::size_t>(check.level));
    json.begin_object()
        .field("name", check.name)
        .field("result", level)
        .field("detail", check.detail)
        .field("advice", check.advice)
        .end();
    table.row({level, check.name, check.detail});
    if (!check.advice.empty()) table.row({"", "", "-> " + check.advice});
  }
  out << (as_json ? json.end().end().text() : table.text());
  return healthy ? 0 : kFailed;
}

// Older daemons have no status page, and other users may not read it.
Check check_mount(const std::string& path) {
  const auto mount = input::mount_of_path(path);
  if (!mount) return {"mount", kSkipped, "cannot find the mount"};
  const auto state = mount_state(mount->device);
  if (!state) return {"mount", kSkipped, state.message()};
  if (*state == "failed") return {"mount", kError, kFailedMountCause, kFailedMountRemedy};
  return verdict("mount", *state == "ready", kWarning, *state,
                 "See the node's log, and docs/runbooks/unhealthy-node.md.");
}

Check check_lost_changes(const std::string& path) {
  const auto mount = input::mount_of_path(path);
  if (!mount) return {"lost-changes", kSkipped, "cannot find the mount"};
  const auto marked = discarded_files(mount->device);
  if (!marked) return {"lost-changes", kSkipped, marked.message()};
  return verdict("lost-changes", *marked == 0, kWarning,
                 fmt::format("marked files and directories: {}", *marked),
                 "They cannot be renamed, and sharing their directories is slower. The log names "
                 "them. Rewrite or remove them, or run 'etcfsctl accept-loss " +
                     path + "'.");
}

int examine(const Common& common, std::string device, std::ostream& out) {
  log::set_sink([](log::Level, const std::string&) {});
  Checks checks{check_kernel(),
                check_control_file("fuse", "/dev/fuse", kError,
                                   "Run 'modprobe fuse', or give the container this device."),
                check_control_file("loop", "/dev/loop-control", kWarning,
                                   "Without loop devices, umount and syncfs do not wait for EtcFS. "
                                   "Run 'modprobe loop' as root."),
                check_io_uring()};
  check_kernel_features(os::probe_kernel(), kind_of_mount(common), checks);
  if (!common.mountpoint.empty()) checks.push_back(check_mount(common.mountpoint));
  if (!common.mountpoint.empty()) checks.push_back(check_lost_changes(common.mountpoint));
  if (!common.mountpoint.empty()) checks.push_back(check_mount_point(common.mountpoint));
  check_mount_paths(common, checks);
  if (device.empty()) device = common.setting("device");
  if (device.empty()) {
    checks.push_back({"device", kSkipped, "give a mount point, --config or --device"});
  } else if (!check_device(common, device, checks)) {
    device.clear();
  }
  const auto mount = input::mount_of_path(common.mountpoint);
  ServedMount served = mount ? describe_mount(*mount, common) : ServedMount{};
  check_etcd(common, checks, [&](const Context& context) {
    check_filesystem(context, device, checks, served.sources);
  });
  if (mount && !common.mountpoint.empty()) check_servers(read_server_settings(), served, checks);
  return report(checks, common.json, out);
}

}  // namespace
}  // namespace doctor

Verb doctor_verb() {
  auto device = std::make_shared<std::string>();
  return {.name = "doctor",
          .help = "Check the kernel, the device and etcd, and give advice; also works before mkfs",
          .options = {text_option("--device", "PATH", *device,
                                  "The shared device (default: that of the mount or --config)")},
          .exit_help = "Exit status: 0 no errors (warnings are possible), 1 errors, 2 wrong usage.",
          .run_local = [device](const Common& common, std::ostream& out, std::ostream&) {
            return doctor::examine(common, *device, out);
          }};
}

}  // namespace etcfs::ctl
