// OverwriteSwitcher: ends this node's use of a volume's old overwrite mode
// (docs/architecture/volumes.md).
#pragma once

#include "cluster/lock_service.h"
#include "fs/file/file_io.h"
#include "fs/quota/quota_escrow.h"
#include "volume/catalog.h"

namespace etcfs::fs {

class OverwriteSwitcher {
 public:
  struct Deps {
    block::Space& space;
    block::GuardedDevice& device;
    cluster::LockService& locks;
    FileIo& io;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const volume::Catalog& catalog;
    QuotaEscrow& escrow;
  };
  explicit OverwriteSwitcher(const Deps& deps) : d_(deps) {}

  void run();  // the background fiber

 private:
  Result<void> switch_mode(VolumeId volume, VolumeOverwrite& overwrite);
  // Repeats `step` until it succeeds or the node stops.
  Result<void> insist(const std::function<Result<void>()>& step);

  const Deps d_;
};

}  // namespace etcfs::fs
