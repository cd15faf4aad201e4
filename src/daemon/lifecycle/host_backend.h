// HostBackend: the real device, the connection to etcd and the configured fence agent.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "daemon/handover.h"
#include "daemon/lifecycle/seams.h"
#include "daemon/run_record.h"

namespace etcfs::daemon {

std::string uuid_in_hex(std::string_view uuid);

class HostBackend final : public Backend {
 public:
  HostBackend(const Config& config, Handover& handover, Occasion occasion,
              std::function<bool()> mount_is_read_only)
      : config_(config),
        handover_(handover),
        occasion_(occasion),
        mount_is_read_only_(std::move(mount_is_read_only)) {}

  Result<void> open() override;
  Result<void> lock_node_name(const std::string& uuid) override;
  Result<void> choose_fence_agent() override;
  Result<void> regain_device(const meta::Super& super) override;

  meta::Kv& kv() override { return *kv_; }
  block::Device& device() override { return *device_; }
  const FenceChoice& fence() const override { return fence_; }
  void describe_host(NodeConfig& node) override;
  Err etcd_failure(Reason reason) const override;
  bool device_is_read_only() const;

 private:
  bool resumed() const { return occasion_ == Occasion::kResume; }
  Result<std::unique_ptr<block::UringDevice>> open_for_mount() const;
  Result<std::unique_ptr<block::UringDevice>> open_when_present(Nanos timeout) const;
  Result<void> open_device();
  Result<void> connect();

  const Config& config_;
  Handover& handover_;
  const Occasion occasion_;
  const std::function<bool()> mount_is_read_only_;  // only then may the device be
  std::unique_ptr<block::UringDevice> device_;
  std::string etcd_cause_;  // see EtcdOptions::explain
  std::unique_ptr<meta::Kv> kv_;
  FenceChoice fence_;
  RunRecord name_record_;
};

}  // namespace etcfs::daemon
