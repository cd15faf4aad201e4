#include "replica/staging_file.h"

#include <cstring>

#include "block/little_endian.h"
#include "rt/rt.h"

namespace etcfs::replica {
namespace {

constexpr std::size_t kCheckpointBytes = 24, kStagingWriteBytes = 4 * kMiB;
constexpr std::uint64_t kBytesPerCheckpoint = 64 * kMiB;
constexpr Nanos kCheckpointInterval = 1s;

}  // namespace

StagingFile::~StagingFile() {
  if (file_ && saved_.offset == 0)
    mount_.discard_staged([this](VolumeId found) { return found == lineage_; });
}

Result<void> StagingFile::lock() {
  ETCFS_TRY(auto file, mount_.lock_staging_file(lineage_));
  ETCFS_TRY(const std::uint64_t size, file->size());
  const std::string value = file->checkpoint();
  if (value.size() == kCheckpointBytes && block::load_le(value, 16) <= size)
    saved_ = {block::load_le(value, 0), block::load_le(value, 8), block::load_le(value, 16)};
  file_ = std::move(file);
  return {};
}

Result<void> StagingFile::begin(const Checkpoint& from) {
  if (from.offset == 0)
    ETCFS_CHECK(clear());
  else if (from.snapshot != saved_.snapshot || from.base != saved_.base ||
           from.offset != saved_.offset)
    return invalid("the sender continues a transfer that has not begun");
  else
    ETCFS_CHECK(file_->truncate(from.offset));
  if (!buffer_) buffer_ = block::Buffer::scratch(kStagingWriteBytes);
  written_ = from;
  saved_at_ = rt::now();
  return {};
}

// The checkpoint must be gone before the data changes.
Result<void> StagingFile::clear() {
  saved_ = written_ = {};
  buffered_ = 0;
  ETCFS_TRY(const bool removed, file_->remove_checkpoint());
  if (removed) ETCFS_CHECK(file_->sync());
  return file_->truncate(0);
}

Result<void> StagingFile::append(std::string_view bytes) {
  while (!bytes.empty()) {
    const std::size_t count = std::min(bytes.size(), kStagingWriteBytes - buffered_);
    std::memcpy(buffer_.data() + buffered_, bytes.data(), count);
    buffered_ += count;
    bytes.remove_prefix(count);
    if (buffered_ == kStagingWriteBytes) ETCFS_CHECK(flush());
  }
  const bool due = written_.offset >= saved_.offset + kBytesPerCheckpoint ||
                   rt::now() >= saved_at_ + kCheckpointInterval;
  return due ? save() : Result<void>();
}

Result<void> StagingFile::flush() {
  const std::size_t whole = buffered_ - buffered_ % kBlockBytes;
  if (whole > 0) ETCFS_CHECK(file_->write(written_.offset, buffer_.span().first(whole)));
  written_.offset += whole;
  buffered_ -= whole;
  if (whole > 0) std::memmove(buffer_.data(), buffer_.data() + whole, buffered_);
  return {};
}

Result<void> StagingFile::save() {
  ETCFS_CHECK(flush());
  saved_at_ = rt::now();
  if (written_.offset == saved_.offset) return {};
  std::string value(kCheckpointBytes, '\0');
  block::store_le(value, 0, written_.snapshot);
  block::store_le(value, 8, written_.base);
  block::store_le(value, 16, written_.offset);
  ETCFS_CHECK(file_->sync());
  ETCFS_CHECK(file_->set_checkpoint(value));
  saved_ = written_;
  return {};
}

}  // namespace etcfs::replica
