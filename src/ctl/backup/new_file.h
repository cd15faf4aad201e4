#pragma once

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/file.h>
#include <unistd.h>

#include <cstring>
#include <filesystem>

#include "block/identity.h"
#include "block/uring_files.h"

namespace etcfs::ctl::backup {

// A file that gets its name only in commit(). A false result leaves its cause in errno.
class NewFile {
 public:
  using Path = std::filesystem::path;

  NewFile() = default;
  NewFile(const NewFile&) = delete;
  ~NewFile() {
    if (named_) ::unlink(partial_.c_str());
  }

  bool create(const Path& directory, const std::string& unique) {
    partial_ = directory / ('.' + unique + ".partial");
    directory_ = block::Fd(::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (directory_.get() < 0) return false;
    fd_ = block::Fd(::openat(directory_.get(), ".", O_TMPFILE | O_RDWR | O_CLOEXEC, 0600));
    if (fd_.get() >= 0 || errno != EOPNOTSUPP) return fd_.get() >= 0;
    fd_ = block::Fd(::open(partial_.c_str(), O_CREAT | O_EXCL | O_RDWR | O_CLOEXEC, 0600));
    named_ = fd_.get() >= 0;
    return named_;
  }

  int descriptor() const { return fd_.get(); }

  bool append(std::string_view bytes) const {
    while (!bytes.empty()) {
      const ssize_t count = ::write(fd_.get(), bytes.data(), bytes.size());
      if (count < 0) return false;
      bytes.remove_prefix(static_cast<std::size_t>(count));
    }
    return true;
  }

  // Excludes others that pass the same `name`. A directory takes only shared byte-range locks, so
  // each contender sets one and then looks for another's. Some network filesystems lock nothing.
  bool try_lock_name(std::string_view name) const {
    std::uint32_t byte = 0;
    std::memcpy(&byte, block::sha256(name).data(), sizeof byte);
    const auto call = [&](int command, short type) {
      struct flock range = {.l_type = type, .l_whence = SEEK_SET, .l_start = byte, .l_len = 1};
      return ::fcntl(directory_.get(), command, &range) == 0 ? range.l_type : F_UNLCK;
    };
    call(F_OFD_SETLK, F_RDLCK);
    if (call(F_OFD_GETLK, F_WRLCK) == F_UNLCK) return true;
    call(F_OFD_SETLK, F_UNLCK);
    return false;
  }

  bool try_lock_directory() const {
    return ::flock(directory_.get(), LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK;
  }

  bool commit(const Path& path) {
    const std::string self = fmt::format("/proc/self/fd/{}", fd_.get());
    named_ = named_ ||
             ::linkat(AT_FDCWD, self.c_str(), AT_FDCWD, partial_.c_str(), AT_SYMLINK_FOLLOW) == 0;
    if (!named_ || ::fsync(fd_.get()) != 0 || ::rename(partial_.c_str(), path.c_str()) != 0)
      return false;
    named_ = false;
    return true;
  }

  bool sync_directory() const { return ::fsync(directory_.get()) == 0 || errno == EINVAL; }

 private:
  Path partial_;
  block::Fd directory_, fd_;
  bool named_ = false;  // partial_ exists
};

}  // namespace etcfs::ctl::backup
