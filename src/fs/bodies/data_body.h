// DataBody: reads and changes the data of a regular file that the caller has locked and pinned. All
// members may block. A change returns without blocking after its effect, so that the caller can
// record its result; the matching finish_ member then waits for what must precede the reply.
#pragma once

#include <cstdint>
#include <optional>

#include "fs/file/file_io.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/request/forced_sync.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class SizeAnnouncer;

class DataBody {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    FileIo& io;
    const LeaseMonitor& lease;
    const MetadataCache& cache;
    OpenFileTable& opens;
    ForcedSync& forced_sync;
    OperationRunner& runner;
    InodeWriter& writer;
    SizeAnnouncer& sizes;
  };
  explicit DataBody(const Deps& deps) : d_(deps) {}

  struct Changed {
    std::uint64_t offset = 0;  // at which a write was stored
    bool lost_privileges = false;
    std::uint64_t frees = 0;  // QuotaEscrow::frees() before the change
  };

  Result<ReadReply> read(const InodeRef& file, std::uint64_t offset, std::size_t size,
                         bool keep = false);  // see FileIo::read()
  // Needs no pin. Returns true if it has blocked, so that the caller must lock the file again.
  bool read_ahead(const InodeRef& file);
  bool prefetch_if_shared(const InodeRef& file);  // the same, for the extents
  Result<std::uint64_t> seek(const InodeRef& file, std::uint64_t offset, SeekWhat what) {
    return d_.io.seek(file, offset, what);
  }

  // An error may be the effect of a fence; see LeaseMonitor::failure().
  Result<Changed> write(const Identity& who, const InodeRef& file, const WriteRequest& request,
                        block::Buffer* buffer);
  void finish_write(const InodeRef& file, const WriteRequest& request);

  Result<Changed> allocate(const Identity& who, const InodeRef& file, const Allocation& asked);
  Result<void> finish_allocate(const InodeRef& file, const Changed& changed);

  Result<Changed> truncate(const InodeRef& file, std::uint64_t size);
  // Returns a step that the reply must wait for, if the truncate is synchronous.
  Result<std::optional<StepNo>> finish_truncate(const InodeRef& file, std::uint64_t size,
                                                const Changed& changed);

  Result<Changed> empty_for_open(const Identity& who, const InodeRef& file);
  void finish_open(const Changed& changed) { d_.runner.quota().await_announcements(changed.frees); }
  // After any of these changes, and without the pin; see SizeAnnouncer.
  bool is_growth_due(Ino file) const;  // does not block
  void announce_growth(Ino file);
  // For a close, which needs no lock: other nodes learn of the quota that the deletion will free.
  void announce_deletion(Ino ino);

 private:
  void note_size(const InodeState& file, std::uint64_t old_size);
  bool remove_privileges(const Identity& who, InodeState& file);

  const Deps d_;
};

}  // namespace etcfs::fs
