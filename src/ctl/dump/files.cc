#include "ctl/dump/files.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <poll.h>
#include <sys/stat.h>

#include <system_error>

#include "ctl/mkfs_device.h"
#include "ctl/progress/waiting.h"
#include "rt/rt.h"

namespace etcfs::ctl::dump {
namespace {

constexpr int kPipeBytes = 1 << 20;

Err file_failure(std::string_view action, std::string_view name) {
  const bool stale = errno == ESTALE;
  std::string cause = std::generic_category().message(errno);
  if (stale) cause += "; if the node was fenced, run the command again";
  return invalid(fmt::format("cannot {} {}: {}", action, name, cause));
}

struct stat status_of(int fd) {
  struct stat status {};
  return ::fstat(fd, &status) == 0 ? status : decltype(status){};
}

// Whether to repeat the call that has just failed. An inherited descriptor may be non-blocking.
bool may_retry(int fd, short events) {
  if (errno != EAGAIN) return errno == EINTR;
  pollfd wanted{.fd = fd, .events = events};
  return ::poll(&wanted, 1, -1) >= 0 || errno == EINTR;
}

block::Fd duplicate(int fd) { return block::Fd(::fcntl(fd, F_DUPFD_CLOEXEC, 0)); }

std::string directory_of(const std::string& path) { return path.substr(0, path.rfind('/') + 1); }

// An image file, or a device that this host has not mounted, has no other protection.
bool holds_etcfs(const std::string& path) {
  const Result<Signature> signature = find_signature(path);
  return signature && signature->etcfs;
}

}  // namespace

Result<File> File::open_input(const std::string& path) {
  const bool standard = path.empty() || path == "-";
  const std::string name = standard ? "standard input" : path;
  const Waiting waiting("a writer of " + name);  // of a FIFO
  block::Fd fd =
      standard ? duplicate(STDIN_FILENO) : block::Fd(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (fd.get() < 0) return file_failure("open", name);
  if (::isatty(fd.get()) == 1)
    return invalid(name + " is a terminal: pass --file, or redirect the input");
  ::fcntl(fd.get(), F_SETPIPE_SZ, kPipeBytes);
  ::posix_fadvise(fd.get(), 0, 0, POSIX_FADV_SEQUENTIAL);
  return File(std::move(fd), name);
}

Result<File> File::open_unlinked(const std::string& directory, int flags) {
  block::Fd fd(::open(directory.c_str(), O_TMPFILE | O_RDWR | O_CLOEXEC | flags, 0600));
  if (fd.get() < 0 && errno == EOPNOTSUPP)
    return invalid("restoring a volume needs O_TMPFILE, which FUSE has since Linux 6.1");
  if (fd.get() < 0) return file_failure("create a temporary file in", directory);
  return File(std::move(fd), directory);
}

Result<std::size_t> File::read(std::span<char> buffer) {
  const Waiting waiting("data from " + name_);
  for (;;) {
    const ssize_t got = ::read(fd(), buffer.data(), buffer.size());
    if (got >= 0) return static_cast<std::size_t>(got);
    if (!may_retry(fd(), POLLIN)) return file_failure("read", name_);
  }
}

Result<void> File::write(std::string_view bytes) {
  for (Waiting waiting(name_ + " to accept data"); !bytes.empty(); waiting.note_progress()) {
    const ssize_t done = ::write(fd(), bytes.data(), bytes.size());
    if (done == 0) errno = ENOSPC;
    if (done > 0)
      bytes.remove_prefix(static_cast<std::size_t>(done));
    else if (!may_retry(fd(), POLLOUT))
      return file_failure("write to", name_);
  }
  return {};
}

Result<void> File::skip(std::uint64_t bytes) {
  if (::lseek(fd(), static_cast<off_t>(bytes), SEEK_CUR) < 0) return file_failure("seek in", name_);
  return {};
}

Result<void> File::punch(meta::DeviceRange blocks) {
  while (::fallocate(fd(), FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                     static_cast<off_t>(blocks.block << kBlockShift),
                     static_cast<off_t>(blocks.blocks << kBlockShift)) != 0)
    if (errno != EINTR) return file_failure("free replaced data in", name_);
  return {};
}

Result<void> File::sync() {
  return ::fsync(fd()) == 0 || errno == EINVAL ? Result<void>() : file_failure("write to", name_);
}

Ino File::ino() const { return Ino(status_of(fd()).st_ino); }

std::uint64_t File::size() const {
  const struct stat status = status_of(fd());
  return S_ISREG(status.st_mode) ? static_cast<std::uint64_t>(status.st_size) : 0;
}

Output::~Output() {
  if (named_) ::unlink(temporary_.c_str());
}

Result<void> Output::open(const std::string& path) {
  standard_ = path.empty() || path == "-";
  const std::string name = standard_ ? "standard output" : path;
  struct stat status {};
  block::Fd fd;
  if (!standard_ && holds_etcfs(path))
    return invalid(path + " holds an EtcFS filesystem, so it is not overwritten");
  if (standard_) {
    fd = duplicate(STDOUT_FILENO);
  } else if (::stat(path.c_str(), &status) == 0 && !S_ISREG(status.st_mode)) {
    const Waiting waiting("a reader of " + name);  // of a FIFO
    // O_EXCL refuses a block device that is in use, such as the filesystem's own.
    const int exclusive = S_ISBLK(status.st_mode) ? O_EXCL : 0;
    fd = block::Fd(::open(path.c_str(), O_WRONLY | O_CLOEXEC | O_NOCTTY | exclusive));
  } else {
    const std::unique_ptr<char, decltype(&std::free)> target(::realpath(path.c_str(), nullptr),
                                                             std::free);
    path_ = target ? target.get() : path;
    const std::string directory = directory_of(path_);
    temporary_ = fmt::format("{}.etcfs-dump-{:016x}", directory, rt::Runtime::current().random());
    fd = block::Fd(::open((directory + ".").c_str(), O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600));
    if (fd.get() < 0) {
      fd = block::Fd(::open(temporary_.c_str(), O_CREAT | O_EXCL | O_WRONLY | O_CLOEXEC, 0600));
      named_ = fd.get() >= 0;
    }
  }
  if (fd.get() < 0) return file_failure("write to", name);
  if (::isatty(fd.get()) == 1)
    return invalid(name + " is a terminal: pass --file, or redirect the output");
  const struct stat own = status_of(fd.get()), output = status_of(STDOUT_FILENO);
  standard_ = own.st_dev == output.st_dev && own.st_ino == output.st_ino;  // as /dev/stdout is
  ::fcntl(fd.get(), F_SETPIPE_SZ, kPipeBytes);
  file_.emplace(std::move(fd), name);
  return {};
}

Result<void> Output::write(std::string_view bytes) {
  bytes_ += bytes.size();
  return file_->write(bytes);
}

Result<void> Output::commit() {
  ETCFS_CHECK(file_->sync());
  if (path_.empty()) return {};
  block::Fd directory(::open((directory_of(path_) + ".").c_str(), O_RDONLY | O_CLOEXEC));
  if (directory.get() < 0) return file_failure("open the directory of", path_);
  const std::string link = fmt::format("/proc/self/fd/{}", file_->fd());
  if (!named_)
    named_ = ::linkat(AT_FDCWD, link.c_str(), AT_FDCWD, temporary_.c_str(), AT_SYMLINK_FOLLOW) == 0;
  if (!named_ || ::rename(temporary_.c_str(), path_.c_str()) != 0)
    return file_failure("create", path_);
  named_ = false;
  return File(std::move(directory), path_).sync();
}

}  // namespace etcfs::ctl::dump
