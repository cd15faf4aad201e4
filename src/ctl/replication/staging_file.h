// StagingFile: keeps the stream of a transfer until it is complete, also across interruptions. Its
// lock admits one receiver for each volume in the cluster. Each error has a message.
#pragma once

#include "block/device.h"
#include "block/uring_files.h"

namespace etcfs::ctl::replication {

// In the root of the filesystem. It exists only while it has a file.
inline constexpr std::string_view kStagingDirectory = ".etcfs-replication";

class StagingFile {
 public:
  // The durable part of a stream.
  struct Checkpoint {
    std::uint64_t snapshot = 0, base = 0, offset = 0;
  };

  StagingFile(std::string mountpoint, VolumeId lineage)
      : mountpoint_(std::move(mountpoint)), lineage_(lineage) {}
  StagingFile(const StagingFile&) = delete;
  ~StagingFile();

  Result<void> lock();
  const Checkpoint& checkpoint() const { return saved_; }
  std::uint64_t stored_bytes() const { return written_.offset; }  // that have their space

  // Continues after checkpoint(), or else starts at offset 0.
  Result<void> begin(const Checkpoint& from);
  // kNoSpace if the device is full.
  Result<void> append(std::string_view bytes);
  Result<void> save();  // all whole blocks
  Result<void> clear();

  Ino ino() const { return ino_; }

 private:
  Result<bool> try_lock();
  Result<void> flush();
  Err failure() const;

  const std::string mountpoint_;
  const VolumeId lineage_;
  block::Fd file_;
  Ino ino_;
  Checkpoint saved_, written_;
  Time saved_at_{};
  block::Buffer buffer_;
  std::size_t buffered_ = 0;
};

// Whether a transfer to this volume is running, or has left a part of its stream.
bool has_staged(const std::string& mountpoint, VolumeId lineage);

// Deletes what an interrupted transfer has left for each volume that `unwanted` accepts. A failure
// is ignored, because the next transfer tries again.
void discard_staged(const std::string& mountpoint, const std::function<bool(VolumeId)>& unwanted);
void discard_staged(const std::string& mountpoint, VolumeId lineage);

}  // namespace etcfs::ctl::replication
