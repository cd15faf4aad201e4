#include "ctl/replication/staging_file.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/xattr.h>

#include <charconv>
#include <cstring>
#include <filesystem>

#include "block/little_endian.h"
#include "ctl/progress/waiting.h"
#include "rt/rt.h"
#include "volume/replicas.h"

namespace etcfs::ctl::replication {
namespace {

using volume::kCheckpointAttribute;

constexpr std::size_t kCheckpointBytes = 24, kStagingWriteBytes = 4 * kMiB;
constexpr std::uint64_t kBytesPerCheckpoint = 64 * kMiB;
constexpr Nanos kCheckpointInterval = 1s;
// A receiver whose sender has died needs a moment to notice.
constexpr Nanos kLockTime = 5s, kLockPoll = 20ms;

std::string staging_path(const std::string& mountpoint) {
  return std::filesystem::path(mountpoint) / kStagingDirectory;
}
std::string staged_name(VolumeId lineage) { return fmt::format("{:010x}", lineage.v); }

// Users may be able to write to the root of the filesystem. kNotFound if it does not exist.
Result<block::Fd> open_staging_directory(const std::string& path) {
  block::Fd directory(::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
  if (directory.get() < 0 && errno == ENOENT) return Reason::kNotFound;
  struct stat status {};
  if (directory.get() < 0 || ::fstat(directory.get(), &status) != 0) return system_failure(path);
  if (status.st_uid != ::geteuid() || (status.st_mode & (S_IRWXG | S_IRWXO)) != 0)
    return invalid(path + " must belong to root and have mode 0700; remove it");
  return directory;
}

}  // namespace

StagingFile::~StagingFile() {
  if (file_.get() >= 0 && saved_.offset == 0) discard_staged(mountpoint_, lineage_);
}

Err StagingFile::failure() const {
  const int error = errno;
  const std::string subject = "cannot store the changes in " + staging_path(mountpoint_);
  errno = error;
  return Err(error == ENOSPC ? Reason::kNoSpace : Reason::kIo, system_failure(subject).message());
}

// Another receiver may remove the file or the directory at any step before the lock.
Result<bool> StagingFile::try_lock() {
  const std::string path = staging_path(mountpoint_);
  if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return failure();
  const Result<block::Fd> directory = open_staging_directory(path);
  if (!directory && directory.error() == Reason::kNotFound) return false;
  if (!directory) return directory.failure();
  block::Fd file(::openat(directory->get(), staged_name(lineage_).c_str(),
                          O_RDWR | O_CREAT | O_DIRECT | O_NOFOLLOW | O_CLOEXEC, 0600));
  struct stat status {};
  if (file.get() < 0 || ::flock(file.get(), LOCK_EX | LOCK_NB) != 0 ||
      ::fstat(file.get(), &status) != 0) {
    if (errno == ENOENT || errno == ESTALE || errno == EWOULDBLOCK) return false;
    return failure();
  }
  if (status.st_nlink == 0) return false;
  file_ = std::move(file);
  ino_ = Ino(status.st_ino);
  std::string value(kCheckpointBytes, '\0');
  if (::fgetxattr(file_.get(), kCheckpointAttribute, value.data(), value.size()) > 0 &&
      block::load_le(value, 16) <= static_cast<std::uint64_t>(status.st_size))
    saved_ = {block::load_le(value, 0), block::load_le(value, 8), block::load_le(value, 16)};
  return true;
}

Result<void> StagingFile::lock() {
  const Waiting waiting(reply_from_mount(mountpoint_));
  for (const Time deadline = rt::now() + kLockTime; rt::now() < deadline;
       rt::sleep_for(kLockPoll)) {
    ETCFS_TRY(const bool locked, try_lock());
    if (locked) return {};
  }
  return Err(Reason::kBusy, "another transfer to it is in progress");
}

Result<void> StagingFile::begin(const Checkpoint& from) {
  if (from.offset == 0)
    ETCFS_CHECK(clear());
  else if (from.snapshot != saved_.snapshot || from.base != saved_.base ||
           from.offset != saved_.offset)
    return invalid("the sender continues a transfer that has not begun");
  else if (::ftruncate(file_.get(), static_cast<off_t>(from.offset)) != 0)
    return failure();
  if (!buffer_) buffer_ = block::Buffer::scratch(kStagingWriteBytes);
  written_ = from;
  saved_at_ = rt::now();
  return {};
}

// The checkpoint must be gone before the data changes.
Result<void> StagingFile::clear() {
  saved_ = written_ = {};
  buffered_ = 0;
  if (::fremovexattr(file_.get(), kCheckpointAttribute) == 0 ? ::fsync(file_.get()) != 0
                                                             : errno != ENODATA)
    return failure();
  return ::ftruncate(file_.get(), 0) == 0 ? Result<void>() : failure();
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
  const Waiting waiting(reply_from_mount(mountpoint_));
  const std::size_t whole = buffered_ - buffered_ % kBlockBytes;
  for (std::size_t done = 0; done < whole;) {
    const ssize_t count = ::pwrite(file_.get(), buffer_.data() + done, whole - done,
                                   static_cast<off_t>(written_.offset + done));
    if (count < 0 && errno != EINTR) return failure();
    if (count > 0) done += static_cast<std::size_t>(count);
  }
  written_.offset += whole;
  buffered_ -= whole;
  if (whole > 0) std::memmove(buffer_.data(), buffer_.data() + whole, buffered_);
  return {};
}

Result<void> StagingFile::save() {
  ETCFS_CHECK(flush());
  saved_at_ = rt::now();
  if (written_.offset == saved_.offset) return {};
  const Waiting waiting(reply_from_mount(mountpoint_));
  std::string value(kCheckpointBytes, '\0');
  block::store_le(value, 0, written_.snapshot);
  block::store_le(value, 8, written_.base);
  block::store_le(value, 16, written_.offset);
  if (::fsync(file_.get()) != 0 ||
      ::fsetxattr(file_.get(), kCheckpointAttribute, value.data(), value.size(), 0) != 0)
    return failure();
  saved_ = written_;
  return {};
}

bool has_staged(const std::string& mountpoint, VolumeId lineage) {
  std::error_code ignored;
  return std::filesystem::exists(staging_path(mountpoint) + '/' + staged_name(lineage), ignored);
}

void discard_staged(const std::string& mountpoint, const std::function<bool(VolumeId)>& unwanted) {
  const std::string path = staging_path(mountpoint);
  const Result<block::Fd> directory = open_staging_directory(path);
  if (!directory) return;
  std::error_code error;
  for (std::filesystem::directory_iterator file(path, error), end; !error && file != end;
       file.increment(error)) {
    const std::string name = file->path().filename();
    VolumeId lineage;
    std::from_chars(name.data(), name.data() + name.size(), lineage.v, 16);
    if (name == staged_name(lineage) && unwanted(lineage))
      ::unlinkat(directory->get(), name.c_str(), 0);
  }
  ::rmdir(path.c_str());
}

void discard_staged(const std::string& mountpoint, VolumeId lineage) {
  discard_staged(mountpoint, [lineage](VolumeId found) { return found == lineage; });
}

}  // namespace etcfs::ctl::replication
