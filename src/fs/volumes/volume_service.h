// VolumeService: checks control requests (meta/schema/control.h), and passes each to its class.
#pragma once

#include "fs/quota/quota_escrow.h"
#include "fs/snapshots/snapshot_creator.h"
#include "fs/volumes/volume_loader.h"
#include "fs/volumes/volume_remover.h"

namespace etcfs::fs {

class VolumeService {
 public:
  struct Deps {
    const meta::Super& super;
    meta::CommitStream& stream;
    StoreLimits& limits;
    const GuardedWriter& writer;
    const volume::Catalog& catalog;
    QuotaEscrow& escrow;
    SnapshotCreator& creator;
    const SnapshotRemover& snapshots;
    const VolumeLoader& loader;
    const VolumeRemover& remover;
    std::function<bool()> read_only;
  };
  explicit VolumeService(Deps deps) : d_(std::move(deps)) {}

  // The temporary snapshots of one client.
  using Temporaries = std::vector<std::unique_ptr<JobBoard::Claim>>;

  // Blocks.
  meta::ControlReply serve(const meta::ControlRequest& request, Task& task,
                           Temporaries& temporaries) const;

 private:
  Result<void> check(const meta::ControlRequest& request, Task& task) const;
  Result<void> dispatch(const meta::ControlRequest& request, Task& task, Temporaries& temporaries,
                        meta::ControlReply& reply) const;
  Result<void> resize(const meta::ControlRequest& request, Task& task) const;
  Result<std::vector<meta::VolumeInfo>> list_volumes(VolumeId only) const;

  const Deps d_;
};

}  // namespace etcfs::fs
