// StagingFile: keeps the stream of a transfer until it is complete, also across interruptions. Its
// lock admits one receiver for each volume in the cluster. Each error has a message.
#pragma once

#include "block/device.h"
#include "replica/mount.h"

namespace etcfs::replica {

class StagingFile {
 public:
  // The durable part of a stream.
  struct Checkpoint {
    std::uint64_t snapshot = 0, base = 0, offset = 0;
  };

  StagingFile(Mount& mount, VolumeId lineage) : mount_(mount), lineage_(lineage) {}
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

  Ino ino() const { return file_->ino(); }

 private:
  Result<void> flush();

  Mount& mount_;
  const VolumeId lineage_;
  std::unique_ptr<LockedFile> file_;
  Checkpoint saved_, written_;
  Time saved_at_{};
  block::Buffer buffer_;
  std::size_t buffered_ = 0;
};

}  // namespace etcfs::replica
