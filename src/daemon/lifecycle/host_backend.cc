#include "daemon/lifecycle/host_backend.h"

#include <fmt/ranges.h>

#include "base/log.h"
#include "block/identity.h"
#include "block/uring_files.h"
#include "daemon/host.h"
#include "daemon/run_record.h"
#include "input/advice.h"
#include "input/members_file.h"
#include "meta/etcd/etcd_kv.h"
#include "peer/tls/tls_transport.h"
#include "rt/worker.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kDeviceRetry = 100ms, kNameLockRetry = 5ms;

std::string_view open_error_text(Reason reason) {
  if (reason == Reason::kInvalid) return "neither a block device nor a regular file, or empty";
  if (reason == Reason::kReadOnly) return "read-only; mount it with the option ro";
  if (reason == Reason::kNotSupported) return "no direct I/O in 4 KiB blocks";
  return reason_text(reason);
}

}  // namespace

std::string uuid_in_hex(std::string_view uuid) {
  std::string text;
  for (const unsigned char c : uuid) text += fmt::format("{:02x}", c);
  return text;
}

Err HostBackend::etcd_failure(Reason reason) const {
  // Only a first start learns of a failed login through etcd_cause_.
  std::string fallback(reason_text(reason));
  if (reason == Reason::kAccess && !resumed()) fallback = input::access_denied_text(config_);
  if (reason == Reason::kUnavailable || reason == Reason::kTimeout)
    fallback += "; check that etcd runs, and that this host can connect to that address";
  return {Reason::kUnavailable,
          fmt::format("etcd at {} cannot be used: {}", fmt::join(config_.endpoints, ","),
                      etcd_cause_.empty() ? fallback : etcd_cause_)};
}

void HostBackend::use_device(std::unique_ptr<block::UringDevice> device) {
  device_ = std::move(device);
  mount_.set_device_read_only(!block::is_writable(device_->descriptor()));
}

Result<void> HostBackend::open() {
  host_ = rt::offload(host_identity);
  ETCFS_CHECK(open_device().context("device " + config_.device));
  return connect();
}

Result<std::unique_ptr<block::UringDevice>> HostBackend::open_for_mount() const {
  auto device = block::UringDevice::open(config_.device, {.allow_file = true});
  if (device || (device.error() != Reason::kReadOnly && device.error() != Reason::kAccess) ||
      !mount_.read_only())
    return device;
  return block::UringDevice::open(config_.device, {.allow_file = true, .read_only = true});
}

// At boot, an iSCSI or NVMe-oF device can appear after the network is up. Blocks.
Result<std::unique_ptr<block::UringDevice>> HostBackend::open_when_present(Nanos timeout) const {
  const Time deadline = rt::now() + timeout;
  for (bool first = true;; first = false) {
    auto device = open_for_mount();
    if (device || device.error() != Reason::kNotFound || rt::now() >= deadline) return device;
    if (first)
      ETCFS_LOG_WARN("waiting for the device to appear", log::field("device", config_.device));
    rt::sleep_for(kDeviceRetry);
  }
}

Result<void> HostBackend::open_device() {
  auto device = open_when_present(resumed() ? Nanos{0} : config_.start_timeout);
  if (!device) return invalid(open_error_text(device.error()));
  use_device(std::move(*device));
  if (!device_->is_block_device())
    ETCFS_LOG_WARN("the device is a regular file, which no other host shares",
                   log::field("path", config_.device));
  return {};
}

Result<void> HostBackend::connect() {
  meta::EtcdOptions options;
  options.endpoints = config_.endpoints;
  options.ca_file = config_.ca_file;
  options.cert_file = config_.cert_file;
  options.key_file = config_.key_file;
  options.user = config_.user;
  options.password_file = config_.password_file;
  options.members_file = config_.members_file;
  options.cluster_id = handover_.cluster_id();
  options.on_cluster_id = [this](std::uint64_t id) { handover_.note_cluster_id(id); };
  // A diagnosis blocks the thread, which must keep running once there is a mount.
  if (!resumed()) options.explain = [this](const std::string& cause) { etcd_cause_ = cause; };
  auto kv = meta::connect(options);
  if (!kv) return resumed() ? etcd_failure(kv.error()) : Err(kv.error(), etcd_cause_);
  kv_ = std::move(*kv);
  return {};
}

// The lock proves that the previous process of this name has ended, including its device requests.
// It is free while a mount changes its serving process, so a run record holds the name meanwhile.
Result<void> HostBackend::lock_node_name(const std::string& uuid) {
  const std::string record = uuid_in_hex(uuid) + "-" + config_.node;
  for (const Time deadline = rt::now() + config_.ttl + 1s;; rt::sleep_for(kNameLockRetry)) {
    if (resumed() || !rt::offload([record] { return RunRecord::is_anothers(record); })) {
      ETCFS_TRY(const bool taken, device_->try_lock_node(config_.node)
                                      .context("device " + config_.device + ": cannot be locked"));
      if (taken) break;
    }
    if (rt::now() >= deadline)
      return Err(Reason::kBusy, "node name '" + config_.node +
                                    "' is in use: another process on this host has device " +
                                    config_.device +
                                    " open under that name; stop it, or choose another --node");
  }
  if (!resumed() || !config_.handover_dir.empty())
    rt::await(rt::Worker().submit([record] { RunRecord().make(record); }),
              resumed() ? rt::now() + config_.ttl / 16 : Time::max());
  return {};
}

Result<void> HostBackend::choose_fence_agent() {
  ETCFS_TRY(fence_, fence_agent(config_, *kv_, *device_, occasion_));
  return {};
}

Result<void> HostBackend::regain_device(const meta::Super& super) {
  block::Buffer first = block::Buffer::allocate(kBlockBytes);
  if (device_->poll_size() && device_->read(0, first.span())) return check_not_shut_out(config_);
  // A volume that is attached again is a new block device, and another volume may get its old name.
  ETCFS_TRY(auto device, open_for_mount().context("it cannot be opened"));
  ETCFS_CHECK(block::verify_device(*device, super));
  if (!device->try_lock_node(config_.node).value_or(false))
    return Err(Reason::kBusy, "it is locked under this node's name");
  ETCFS_TRY(fence_, fence_agent(config_, *kv_, *device, Occasion::kMount));
  use_device(std::move(device));
  ETCFS_LOG_INFO("opened the device again", log::field("device", config_.device));
  return {};
}

void HostBackend::describe_host(NodeConfig& node) {
  node.host = host_;
  node.host.device_dev = device_->node_dev();
  node.host.device_ino = device_->node_ino();
  node.host.device_lock_taken = true;
  node.membership.host = host_name();
  describe_write_bound(config_, node.membership);
  if (!config_.peer_channel) return;
  peer::TlsOptions tls{.address = config_.peer_address, .ports = config_.peer_ports};
  const auto known = [endpoints = config_.endpoints, path = config_.members_file] {
    return input::with_known_members(endpoints, path);
  };
  for (const std::string& endpoint :
       config_.members_file.empty() ? config_.endpoints : rt::offload(known))
    if (const auto etcd = input::parse_endpoint(endpoint)) {
      tls.etcd_ports.insert(etcd->port);
      tls.etcd_hosts.insert(etcd->host);
    }
  node.peer_transport = [tls] { return peer::make_tls_transport(tls); };
}

}  // namespace etcfs::daemon
