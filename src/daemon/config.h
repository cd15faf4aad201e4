// What one daemon is told: the command line of `etcfs`, of `mount.etcfs`, and a configuration file.
// Parsing touches nothing but the file it reads.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/log.h"
#include "base/result.h"
#include "base/units.h"
#include "cluster/scrub/options.h"
#include "daemon/environment/memory_limit.h"
#include "fuse/holders/lost_locks.h"
#include "fuse/session.h"
#include "peer/tls/tls_transport.h"

namespace etcfs::daemon {

// The -o options that are not a part of the mount itself.
struct MountOptions {
  unsigned long flags = 0;  // MS_RDONLY, MS_NOATIME, …
  bool sync = false;        // every operation waits for its commit
  bool fuseblk = true;      // false: the plain FUSE type, which gets no SYNCFS or DESTROY
  fuse::ReaddirPlus readdirplus = fuse::ReaddirPlus::kAlways;
  bool remount = false;
  std::vector<std::string> selinux;  // context=LABEL and its kin

  bool relatime() const;  // reads update the access times of files
  // For mount(2). Those for access times say what the daemon does.
  unsigned long kernel_flags() const;
  // For mount(2). Empty on a host without SELinux, where mount(8) drops the labels too.
  std::string kernel_data() const;
};

struct Config {
  std::vector<std::string> endpoints;
  std::string ca_file, cert_file, key_file, user, password_file, members_file;
  std::string fs_name, device, mountpoint;
  std::string config_file;  // which a reload reads again
  std::string source;  // as mount and df show it
  NodeName node;
  MountOptions mount;
  bool foreground = false;
  bool helper = false;  // called by mount(8), which gives the exit status its own meaning
  log::Level log_level = log::Level::kInfo;
  std::string log_file;  // empty: standard error in the foreground, /var/log/etcfs-NODE.log else
  Nanos ttl = std::chrono::seconds(3);
  bool is_soft = false;
  Nanos soft_timeout = std::chrono::seconds(30);
  Nanos soft() const { return is_soft ? soft_timeout : Nanos::zero(); }  // 0: hard
  Nanos start_timeout = std::chrono::seconds(30);
  std::uint64_t etcd_quota = 2 * kGiB;  // its --quota-backend-bytes
  bool external_compaction = false;
  std::string fence_agent = "none";  // none, pr, command:PATH
  Nanos fence_timeout = std::chrono::seconds(60);
  Nanos slow_threshold = std::chrono::seconds(1);    // 0: no slow-operation log
  Nanos longest_request = std::chrono::seconds(30);  // of the device, timeouts and retries included
  std::uint64_t dirty_bytes = 256 * kMiB;
  std::size_t cached_inodes = 400'000;
  std::uint64_t memory_limit = kNoMemoryLimit;  // of the cgroup; no option sets it
  CacheSizes caches() const { return fit_to_memory({dirty_bytes, cached_inodes}, memory_limit); }
  std::uint64_t mover_rate = 16 * kMiB;  // bytes a second
  std::string metrics;                   // where they are served; empty: nowhere
  std::size_t metrics_volumes = 100;     // that get series of their own
  bool peer_channel = true;
  std::string peer_address;  // empty: the one from which etcd is reached
  input::PortRange peer_ports = peer::kDefaultPorts;
  bool power_saving = false;
  bool local_locks = false;  // the kernel keeps advisory locks, so other nodes do not see them
  bool direct_rdwr = false;
  fuse::LostLocks lost_locks = fuse::LostLocks::kKill;
  enum class OnLoss { kRefuse, kContinue, kFail } on_loss = OnLoss::kRefuse;
  bool rejoin = true;
  bool discard = false;
  bool scrub = true, scrub_data = false;
  Nanos scrub_interval = cluster::scrub::Options().interval;
  Nanos scrub_data_interval = cluster::scrub::Options().data_interval;
  std::size_t scrub_rate = cluster::scrub::Options().key_rate;
  std::uint64_t scrub_data_rate = cluster::scrub::Options().data_rate;
  std::string handover_dir, ready_file;
  Nanos handover_wait = std::chrono::seconds(60);
  bool standby = false;
  bool keep_only = false;       // --keep-mount: only handover_dir and ready_file are set
  std::set<std::string> given;  // names of the options that the user has set

  std::string fence_command() const;  // PATH of command:PATH; else empty
  void make_paths_absolute();         // of the files and the device, by the present directory
  std::set<int> named_descriptors() const;  // inherited ones, which paths such as /dev/fd/5 name
};

// Either a configuration, or what to print and the exit status (0 for --help and --version).
struct Parsed {
  std::optional<Config> config;
  std::string text;
  int status = 0;
  std::vector<std::string> warnings;
};

// argv[0] named mount.etcfs, mount.fuse.etcfs or mount.fuseblk.etcfs selects the manner of
// mount(8)'s helpers.
Parsed parse_command_line(int argc, const char* const* argv);

// Applies a comma-separated -o list. What is no mount option, NAME or NAME=VALUE, goes to
// `long_option`.
using LongOption = std::function<Result<void>(const std::string& option)>;
Result<void> apply_mount_options(std::string_view list, Config& config,
                                 const LongOption& long_option);

// "E[,E…]/NAME", the source in fstab: nullopt when it has no such form.
struct MountSource {
  std::vector<std::string> endpoints;
  std::string fs_name;
};
std::optional<MountSource> parse_mount_source(std::string_view source);

}  // namespace etcfs::daemon
