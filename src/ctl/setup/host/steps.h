// The steps that the agent runs on its host. All block, and can be repeated after a failure at any
// point.
#pragma once

#include "ctl/setup/host/etcd_admin.h"

namespace etcfs::ctl::setup {

struct StepContext {
  const Programs& programs;
  Installation& installation;
  EtcdAdmin& etcd;
  const Request& request;
  Reply& reply;

  const Description& description() const { return installation.description(); }
  Result<void> patiently(const std::function<Result<void>()>& task) const {
    return programs.repeat(std::chrono::seconds(request.wait_s), task);
  }
};

// inspection.cc; these change nothing.
std::uint64_t free_bytes_for_etcd();
Result<void> identify_host(const StepContext& c);
Result<void> check_host(const StepContext& c);
Result<void> survey_cluster(const StepContext& c);

// member_steps.cc
Result<void> start_member(const StepContext& c);
Result<void> resume_member(const StepContext& c);  // only one that has data
Result<void> join_etcd(const StepContext& c);  // until this host can use etcd, and its member votes
Result<void> restart_member(const StepContext& c);  // if its program or settings are outdated
Result<void> defragment_member(const StepContext& c);
Result<void> copy_member(const StepContext& c);  // which has stopped, for restore_member()
// Makes that copy the only member of a new etcd cluster, with the request's description.
Result<void> restore_member(const StepContext& c);

// disk_steps.cc
Result<void> check_new_disk(const Description& description, bool allow_data);
Result<void> format_disk(const StepContext& c);
Result<void> mount_filesystem(const StepContext& c);
Result<void> check_mount_unused(const StepContext& c);
Result<void> unmount_filesystem(const StepContext& c);

// mount_point.cc
// Makes the bare mount point immutable, and writes its mount unit. A running mount stays as it is.
Result<void> guard_mount_point(const StepContext& c);
Result<void> release_mount_point(const StepContext& c);

// roster_steps.cc
Result<void> store_description(const StepContext& c);
Result<void> activate_host(const StepContext& c);
Result<void> sync_host(const StepContext& c);
Result<void> expel_host(const StepContext& c);  // the request's, which may be another one
Result<void> uninstall_host(const StepContext& c);
Result<void> leave_cluster(const StepContext& c);  // if the cluster does not need this host
Result<void> maintain_host(const StepContext& c);
Result<void> linger_at_shutdown(const StepContext& c);

// Runs a command of etcfsctl in this process. A status other than 0 gives its last message.
Result<void> with_filesystem(const StepContext& c,
                             const std::function<int(const Context&)>& command);

}  // namespace etcfs::ctl::setup
