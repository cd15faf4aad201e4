// OwnerLimits: the requests that set and list the limits of users and groups (docs/quotas.md).
#pragma once

#include "block/device.h"
#include "fs/volumes/owner_counter.h"
#include "fs/volumes/volume_editor.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class OwnerLimits {
 public:
  struct Deps {
    meta::CommitStream& stream;
    block::Device& device;
    StoreLimits& limits;
    const volume::Catalog& catalog;
    const JobBoard& board;
    const VolumeEditor& editor;
    QuotaEscrow& escrow;
    const OwnerCounter& counter;
  };
  explicit OwnerLimits(const Deps& deps) : d_(deps), keys_(deps.catalog.tree_keys()) {}

  // Blocks. A change returns once all nodes apply it.
  Result<void> serve(const meta::ControlRequest& request, Task& task,
                     meta::ControlReply& reply) const;

 private:
  Result<std::vector<meta::OwnerInfo>> set(const meta::ControlRequest& request, Task& task) const;
  Result<std::vector<meta::OwnerInfo>> list(VolumeId volume, Task& task) const;
  Result<std::vector<meta::OwnerInfo>> recount(VolumeId volume, Task& task) const;
  // Adds to the transaction that stores the volume's record. Returns the owner's new limit.
  Result<Amount> change(const QuotaId& id, const meta::ControlRequest& request, Task& task,
                        meta::Txn& txn) const;
  void put_job(VolumeId volume, meta::OwnerCounting what, meta::Txn& txn) const;
  Result<bool> has_other_limit(const QuotaId& id) const;
  Result<std::vector<meta::OwnerInfo>> list_at(VolumeId volume, Revision at, Task& task) const;

  const Deps d_;
  const meta::QuotaKeys keys_;
};

}  // namespace etcfs::fs
