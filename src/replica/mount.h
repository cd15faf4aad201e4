// What replication needs from its host. etcfsctl implements these with system calls, and the
// simulator with a simulated node. All functions block, and each error has a message.
#pragma once

#include <functional>
#include <memory>
#include <span>

#include "meta/schema/control.h"

namespace etcfs::replica {

// With a `total` of 0, only the count is known.
using OnProgress =
    std::function<void(std::string_view phase, std::uint64_t done, std::uint64_t total)>;

// One end of the connection between the two sides.
class Pipe {
 public:
  virtual ~Pipe() = default;
  // False: the other side has closed its input, or has sent something instead of reading.
  virtual Result<bool> write(std::string_view bytes) = 0;
  // Fills `into`, except at the end of the input. Returns the length.
  virtual Result<std::size_t> read(std::span<char> into) = 0;
};

// A regular file outside any volume, whose lock admits one receiver for a copy in the cluster.
// Errors are kNoSpace if the device is full, and otherwise kIo.
class LockedFile {
 public:
  virtual ~LockedFile() = default;
  virtual Ino ino() const = 0;
  virtual Result<std::uint64_t> size() = 0;
  virtual Result<void> write(std::uint64_t offset, std::span<const std::byte> whole_blocks) = 0;
  virtual Result<void> truncate(std::uint64_t size) = 0;
  virtual Result<void> sync() = 0;
  // The attribute volume::kCheckpointAttribute.
  virtual std::string checkpoint() = 0;  // empty if there is none
  virtual Result<void> set_checkpoint(std::string_view value) = 0;
  virtual Result<bool> remove_checkpoint() = 0;  // false: there was none
};

class Mount {
 public:
  virtual ~Mount() = default;
  virtual const std::string& mountpoint() const = 0;
  virtual std::string description() const = 0;  // for ReplicaMark::peer_name
  // From the filesystem's root. Empty if it is unknown.
  virtual std::string path_in_filesystem(const meta::VolumeInfo& volume) const = 0;
  // After ECONNRESET the request may or may not have been carried out.
  virtual meta::ControlReply call(const meta::ControlRequest& request) = 0;
  virtual std::optional<std::uint64_t> available_bytes() = 0;

  // kInvalid if the lock of a staging file would not exclude other nodes.
  virtual Result<void> check_shared_locks() = 0;
  // Creates the file if necessary. kBusy if another transfer has it.
  virtual Result<std::unique_ptr<LockedFile>> lock_staging_file(VolumeId lineage) = 0;
  // Deletes the staging file of each volume that `unwanted` accepts. A failure is ignored, because
  // the next transfer tries again.
  virtual void discard_staged(const std::function<bool(VolumeId)>& unwanted) = 0;
};

// Where a path that the other side has sent leads.
struct Place {
  std::shared_ptr<Mount> mount;
  Ino parent;
  std::string name;
};
using Locate = std::function<Result<Place>(const std::string& path)>;

}  // namespace etcfs::replica
