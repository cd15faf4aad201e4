// HostBackend: the real device, the connection to etcd and the configured fence agent.
#pragma once

#include <memory>
#include <string>

#include "daemon/environment/mount_watch.h"
#include "daemon/handover.h"
#include "daemon/lifecycle/seams.h"

namespace etcfs::daemon {

std::string uuid_in_hex(std::string_view uuid);

class HostBackend final : public Backend {
 public:
  HostBackend(const Config& config, Handover& handover, MountWatch& mount, Occasion occasion)
      : config_(config), handover_(handover), mount_(mount), occasion_(occasion) {}

  Result<void> open() override;
  Result<void> lock_node_name(const std::string& uuid) override;
  Result<void> choose_fence_agent() override;
  Result<void> regain_device(const meta::Super& super) override;

  meta::Kv& kv() override { return *kv_; }
  block::Device& device() override { return *device_; }
  const FenceChoice& fence() const override { return fence_; }
  void describe_host(NodeConfig& node) override;
  Err etcd_failure(Reason reason) const override;

 private:
  bool resumed() const { return occasion_ == Occasion::kResume; }
  Result<std::unique_ptr<block::UringDevice>> open_for_mount() const;
  Result<std::unique_ptr<block::UringDevice>> open_when_present(Nanos timeout) const;
  void use_device(std::unique_ptr<block::UringDevice> device);
  Result<void> open_device();
  Result<void> connect();

  const Config& config_;
  Handover& handover_;
  MountWatch& mount_;
  const Occasion occasion_;
  cluster::HostIdentity host_;
  std::unique_ptr<block::UringDevice> device_;
  std::string etcd_cause_;  // see EtcdOptions::explain
  std::unique_ptr<meta::Kv> kv_;
  FenceChoice fence_;
};

}  // namespace etcfs::daemon
