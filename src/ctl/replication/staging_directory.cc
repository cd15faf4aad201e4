#include "ctl/replication/staging_directory.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <charconv>
#include <filesystem>

#include "block/uring_files.h"
#include "ctl/progress/waiting.h"
#include "rt/rt.h"
#include "volume/replicas.h"

namespace etcfs::ctl::replication {
namespace {

using volume::kCheckpointAttribute;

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

class StagedFile final : public replica::LockedFile {
 public:
  explicit StagedFile(std::string mountpoint) : mountpoint_(std::move(mountpoint)) {}

  // Another receiver may remove the file or the directory at any step before the lock.
  Result<bool> try_lock(VolumeId lineage) {
    const std::string path = staging_path(mountpoint_);
    if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return failure();
    const Result<block::Fd> directory = open_staging_directory(path);
    if (!directory && directory.error() == Reason::kNotFound) return false;
    if (!directory) return directory.failure();
    block::Fd file(::openat(directory->get(), staged_name(lineage).c_str(),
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
    return true;
  }

  Ino ino() const override { return ino_; }

  Result<std::uint64_t> size() override {
    struct stat status {};
    if (::fstat(file_.get(), &status) != 0) return failure();
    return static_cast<std::uint64_t>(status.st_size);
  }

  Result<void> write(std::uint64_t offset, std::span<const std::byte> bytes) override {
    const Waiting waiting(reply_from_mount(mountpoint_));
    for (std::size_t done = 0; done < bytes.size();) {
      const ssize_t count = ::pwrite(file_.get(), bytes.data() + done, bytes.size() - done,
                                     static_cast<off_t>(offset + done));
      if (count < 0 && errno != EINTR) return failure();
      if (count > 0) done += static_cast<std::size_t>(count);
    }
    return {};
  }

  Result<void> truncate(std::uint64_t size) override {
    return outcome(::ftruncate(file_.get(), static_cast<off_t>(size)));
  }

  Result<void> sync() override {
    const Waiting waiting(reply_from_mount(mountpoint_));
    return outcome(::fsync(file_.get()));
  }

  std::string checkpoint() override {
    std::string value(256, '\0');
    const ssize_t got = ::fgetxattr(file_.get(), kCheckpointAttribute, value.data(), value.size());
    return value.substr(0, static_cast<std::size_t>(std::max<ssize_t>(got, 0)));
  }

  Result<void> set_checkpoint(std::string_view value) override {
    return outcome(::fsetxattr(file_.get(), kCheckpointAttribute, value.data(), value.size(), 0));
  }

  Result<bool> remove_checkpoint() override {
    if (::fremovexattr(file_.get(), kCheckpointAttribute) == 0) return true;
    return errno == ENODATA ? Result<bool>(false) : failure();
  }

 private:
  Result<void> outcome(int status) const { return status == 0 ? Result<void>() : failure(); }

  Err failure() const {
    const int error = errno;
    const std::string subject = "cannot store the changes in " + staging_path(mountpoint_);
    errno = error;
    return Err(error == ENOSPC ? Reason::kNoSpace : Reason::kIo, system_failure(subject).message());
  }

  const std::string mountpoint_;
  block::Fd file_;
  Ino ino_;
};

}  // namespace

Result<std::unique_ptr<replica::LockedFile>> lock_staged(const std::string& mountpoint,
                                                         VolumeId lineage) {
  const Waiting waiting(reply_from_mount(mountpoint));
  auto file = std::make_unique<StagedFile>(mountpoint);
  for (const Time deadline = rt::now() + kLockTime; rt::now() < deadline;
       rt::sleep_for(kLockPoll)) {
    ETCFS_TRY(const bool locked, file->try_lock(lineage));
    if (locked) return std::unique_ptr<replica::LockedFile>(std::move(file));
  }
  return Err(Reason::kBusy, "another transfer to it is in progress");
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
