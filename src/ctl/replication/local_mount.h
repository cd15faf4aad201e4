// LocalMount: replica::Mount for a mount of this host.
#pragma once

#include "ctl/replication/staging_directory.h"
#include "ctl/volumes/common.h"
#include "replica/mount.h"

namespace etcfs::ctl::replication {

class LocalMount final : public replica::Mount {
 public:
  LocalMount(const std::string& mountpoint, Progress& progress)
      : client_(mountpoint), progress_(progress) {}

  const std::string& mountpoint() const override { return client_.mountpoint(); }
  std::string description() const override;
  std::string path_in_filesystem(const meta::VolumeInfo& volume) const override;
  meta::ControlReply call(const meta::ControlRequest& request) override {
    return call_with_progress(client_, request, progress_);
  }
  std::optional<std::uint64_t> available_bytes() override;
  Result<void> check_shared_locks() override;
  Result<std::unique_ptr<replica::LockedFile>> lock_staging_file(VolumeId lineage) override {
    return lock_staged(mountpoint(), lineage);
  }
  void discard_staged(const std::function<bool(VolumeId)>& unwanted) override {
    replication::discard_staged(mountpoint(), unwanted);
  }

 private:
  volume::Client client_;
  Progress& progress_;
};

// Unless `directory` is empty, the volume must be directly in it.
replica::Locate locate_within(std::string directory, Progress& progress);

}  // namespace etcfs::ctl::replication
