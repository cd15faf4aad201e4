#include "csi/files.h"

#include <fmt/format.h>
#include <linux/openat2.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <random>

#include "base/text.h"

namespace etcfs::csi {
namespace {

Code code_of(int error) {
  switch (error) {
    case ENOSPC:
    case EDQUOT:
    case EMLINK:
      return Code::kResourceExhausted;
    // The change may have taken effect. With this code, Kubernetes retries until it knows.
    case ENOTCONN:
    case ECONNABORTED:
    case ESHUTDOWN:
    case ETIMEDOUT:
    case ESTALE:
    case EAGAIN:
    case EINTR:
    case EIO:
      return Code::kUnavailable;
    case EACCES:
    case EPERM:
    case EROFS:
    case EBUSY:
    case ENOENT:
    case ENOTDIR:
    case ENOTEMPTY:
      return Code::kFailedPrecondition;
    case ENAMETOOLONG:
      return Code::kInvalidArgument;
    default:
      return Code::kInternal;
  }
}

}  // namespace

Failure system_failure(std::string_view action, std::string_view name) {
  const int error = errno;
  return {code_of(error),
          fmt::format("cannot {} '{}': {}", action, escape_controls(name.substr(0, 512)),
                      std::generic_category().message(error))};
}

Outcome<Fd> open_beneath(const Fd& parent, const std::string& path, int flags) {
  const open_how how{.flags = static_cast<unsigned>(flags | O_CLOEXEC),
                     .mode = flags & O_CREAT ? 0600U : 0U,
                     .resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS | RESOLVE_NO_XDEV};
  const long fd = ::syscall(SYS_openat2, parent.get(), path.c_str(), &how, sizeof how);
  if (fd >= 0) return Fd(static_cast<int>(fd));
  const auto not_found = [&](const char* why) {
    return Failure{Code::kNotFound, in_quotes(path) + why};
  };
  switch (errno) {
    case ENOENT:
    case ENAMETOOLONG:
      return not_found(" does not exist in the filesystem");
    case ENOTDIR:
      return not_found(" is not a directory");
    case ELOOP:
      return not_found(" leads through a symbolic link");
    case EXDEV:
      return not_found(" leads to another mount");
    default:
      return system_failure("open", path);
  }
}

Outcome<Fd> open_private_directory(const Fd& parent, const std::string& name) {
  auto directory = open_beneath(parent, name);
  if (directory.failed_with(Code::kNotFound)) {
    if (::mkdirat(parent.get(), name.c_str(), 0700) != 0 && errno != EEXIST)
      return system_failure("create", name);
    directory = open_beneath(parent, name);
  }
  if (directory.failed_with(Code::kNotFound))
    return Failure{Code::kFailedPrecondition, directory.error().message};
  CSI_CHECK(directory);
  struct stat status {};
  if (::fstat(directory->get(), &status) != 0) return system_failure("stat", name);
  if (status.st_uid != ::geteuid() || (status.st_mode & (S_IWGRP | S_IWOTH)))
    return Failure{Code::kFailedPrecondition, "the driver's directory " + in_quotes(name) +
                                                  " must be owned by root and have mode 0700"};
  return directory;
}

Outcome<std::vector<std::string>> list_names(const Fd& directory, std::size_t limit) {
  std::vector<std::string> names;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(path_of(directory), error), end;
       !error && entry != end && names.size() < limit; entry.increment(error))
    names.push_back(entry->path().filename());
  if (error) return Failure{code_of(error.value()), "cannot list a directory: " + error.message()};
  std::sort(names.begin(), names.end());
  return names;
}

Status lock_exclusively(const Fd& file, std::string_view name) {
  if (::flock(file.get(), LOCK_EX) != 0) return system_failure("lock", name);
  return {};
}

bool same_inode(const Fd& one, const Fd& other) {
  constexpr int kCached = AT_EMPTY_PATH | AT_STATX_DONT_SYNC;
  struct statx a {};
  struct statx b {};
  return ::statx(one.get(), "", kCached, STATX_INO, &a) == 0 &&
         ::statx(other.get(), "", kCached, STATX_INO, &b) == 0 && a.stx_ino == b.stx_ino &&
         a.stx_dev_major == b.stx_dev_major && a.stx_dev_minor == b.stx_dev_minor;
}

std::string path_of(const Fd& file) { return "/proc/self/fd/" + std::to_string(file.get()); }

std::string random_name() {
  std::random_device random;
  return fmt::format("{:08x}{:08x}", random(), random());
}

}  // namespace etcfs::csi
