// AccessFollower: every node's part in making a volume read-only or writable, and in a rollback. It
// applies the jobs to VolumeAccess, before the node acknowledges them
// (docs/architecture/volume-changes.md).
#pragma once

#include "fs/file/file_io.h"
#include "fs/jobs/job_board.h"
#include "fs/jobs/open_guard.h"
#include "fs/kernel/coherence.h"
#include "fs/request/volume_access.h"

namespace etcfs::fs {

class AccessFollower {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::CommitStream& stream;
    const block::Space& space;
    FileIo& io;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    VolumeAccess& access;
    const volume::Catalog& catalog;
    JobBoard& board;
    OpenGuard& guard;
  };
  explicit AccessFollower(const Deps& deps) : d_(deps) {}

  // After JobBoard::load(), and before the first change. Blocks.
  Result<void> start();

  // Whether the job's owner waits for acknowledgements because of this class.
  static bool is_awaited(const StoredJob& job);
  Revision applied() const { return applied_; }  // of the board
  std::vector<Revision> refusals() const { return d_.guard.refusals(); }

 private:
  Result<void> load_read_only();
  void run();
  // Refuses new requests as the jobs say. Blocks.
  Result<void> admit(const std::vector<StoredJob>& jobs);
  // These end what was admitted before. Both block.
  Result<void> close(VolumeId volume);
  Result<void> await_changes(VolumeId volume) const;

  const Deps d_;
  Revision applied_;
};

}  // namespace etcfs::fs
