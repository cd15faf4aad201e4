// Mover: gives data a better place on the device. By itself, slowly, it joins files that lie in
// many pieces, and empties arenas that hold little, so that free space stays together; on demand it
// does the same at once (etcfsctl defrag, evacuate). Only those two commands revoke the locks of
// other nodes.
//
// Copy, flush, one guarded step, and only then the old blocks are free: FileIo::relocate() makes
// the move a write-back like any other, so a crash leaves the file as it was or as it is to be.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "block/space.h"
#include "cluster/membership.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/options.h"
#include "fs/request/operation_runner.h"
#include "fs/store/record_reader.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class Mover {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    block::Space& space;
    FileIo& io;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    const RecordReader& reader;
    MetadataCache& cache;
    OperationRunner& runner;
    MoverOptions options;
    std::function<bool()> read_only;
    std::function<double()> etcd_fill;  // see FileHost
  };
  explicit Mover(const Deps& deps) : d_(deps) {}
  void run();  // the fiber that works in the background, until the filesystem stops

  // Requests of root, as values of extended attributes (names below). Of all: kInvalid.
  // "INO FIRST BYTES": joins that part of a file, 8 MiB at most. kNoAttribute: it is
  // not scattered; kBusy: much is to be written now (not EAGAIN, which the
  // kernel takes for a filesystem without attributes); kNoSpace: there is none to spare. With " 1"
  // appended, kShared replaces kNoAttribute if a snapshot or a clone keeps the blocks. Blocks.
  Result<void> join(std::string_view request);
  // "PERCENT RATE" (1 MiB/s at least): begins to empty arenas of which at most so much is used, at
  // so many bytes a second. kBusy: that is under way already.
  Result<void> evacuate(std::string_view request);
  // "RUNNING ARENAS BYTES LEFT": of the last one; arenas that are empty now, bytes that were moved,
  // files that were left alone for lack of space or after an error.
  std::string progress() const;
  // "INO BLOCK", at the end of the attribute's name. Returns the fields of AddedSums. Blocks.
  Result<std::string> add_checksums(std::string_view request);

 private:
  struct Job {
    unsigned percent = 0;
    std::uint64_t rate = 0;
  };
  struct Progress {
    bool running = false;
    std::uint64_t arenas = 0, bytes = 0, left = 0;
  };
  Result<std::uint64_t> move_part(Ino ino, std::uint64_t* block, std::uint64_t end,
                                  const FileIo::Which& which, bool keep_clusters);
  Result<void> move_file(Ino ino, std::uint64_t first, std::uint64_t end, std::uint64_t rate,
                         const FileIo::Which& which);
  Result<void> check_exists(Ino ino) const;
  Result<InodeRef> lock(Ino ino) const;
  Result<bool> used_elsewhere(Ino ino) const;
  void join_noted();
  void empty_arenas(const Job& job);
  Result<void> scan(const std::string& kind, const Job& job);
  void rest(Nanos duration);  // blocks; ends early when the filesystem stops

  const Deps d_;
  std::optional<Job> job_;  // asked for
  Progress progress_;
};

inline constexpr std::string_view kMoveRequest = "system.etcfs.move";
inline constexpr std::string_view kChecksumRequest = "system.etcfs.checksum.";
inline constexpr std::string_view kEvacuateRequest = "system.etcfs.evacuate";

}  // namespace etcfs::fs
