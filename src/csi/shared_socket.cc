#include "csi/shared_socket.h"

#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>

#include <cerrno>
#include <filesystem>

#include "base/text.h"

namespace etcfs::csi {
namespace {

constexpr const char* kHiddenPrefix = ".etcfs-csi-";

}  // namespace

SharedSocket::SharedSocket(Fd directory, std::string name)
    : directory_(std::move(directory)),
      name_(std::move(name)),
      own_name_(kHiddenPrefix + random_name()) {}

Outcome<SharedSocket> SharedSocket::open(const std::string& path) {
  if (path.size() >= sizeof(sockaddr_un::sun_path))
    return Failure{Code::kInvalidArgument,
                   "the socket path " + in_quotes(path) + " exceeds 107 bytes"};
  struct stat status {};
  if (::lstat(path.c_str(), &status) == 0 && !S_ISSOCK(status.st_mode))
    return Failure{Code::kAlreadyExists, in_quotes(path) + " exists and is not a socket"};
  const std::string parent = std::filesystem::path(path).parent_path();
  std::error_code error;
  std::filesystem::create_directories(parent, error);
  if (error)
    return Failure{Code::kInternal, "cannot create " + in_quotes(parent) + ": " + error.message()};
  Fd directory(::open(parent.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC));
  if (directory.get() < 0) return system_failure("open", parent);
  return SharedSocket(std::move(directory), std::filesystem::path(path).filename());
}

Status SharedSocket::claim() const {
  CSI_TRY(const Fd locked, lock());
  CSI_TRY(const auto names, list_names(directory_));
  // Killed instances leave their names behind. Only claim() sets this mode, so a socket that
  // another instance has just bound, and does not listen on yet, is spared.
  constexpr mode_t kClaimed = 0600;
  for (const std::string& name : names) {
    struct stat status {};
    if (name.starts_with(kHiddenPrefix) &&
        ::fstatat(directory_.get(), name.c_str(), &status, AT_SYMLINK_NOFOLLOW) == 0 &&
        status.st_mode == (S_IFSOCK | kClaimed) && is_abandoned(name))
      ::unlinkat(directory_.get(), name.c_str(), 0);
  }
  if (::chmod(listen_path().c_str(), kClaimed) != 0)
    return system_failure("set the mode of", name_);
  return link_into_place();
}

Status SharedSocket::claim_if_abandoned() const {
  if (is_mine()) return {};
  CSI_TRY(const Fd locked, lock());
  return is_abandoned(name_) ? link_into_place() : Status();
}

Status SharedSocket::release() const {
  CSI_TRY(const Fd locked, lock());
  if (is_mine() && ::unlinkat(directory_.get(), name_.c_str(), 0) != 0)
    return system_failure("remove", name_);
  ::unlinkat(directory_.get(), own_name_.c_str(), 0);
  return {};
}

Outcome<Fd> SharedSocket::lock() const {
  CSI_TRY(Fd directory, open_beneath(directory_, "."));
  CSI_CHECK(lock_exclusively(directory, name_));
  return directory;
}

bool SharedSocket::is_mine() const {
  const auto shared = open_beneath(directory_, name_, O_PATH);
  const auto own = open_beneath(directory_, own_name_, O_PATH);
  return shared && own && same_inode(*shared, *own);
}

bool SharedSocket::is_abandoned(const std::string& name) const {
  const auto file = open_beneath(directory_, name, O_PATH);
  if (!file) return file.failed_with(Code::kNotFound);
  sockaddr_un address{.sun_family = AF_UNIX};
  path_of(*file).copy(address.sun_path, sizeof address.sun_path - 1);
  const Fd client(::socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  return ::connect(client.get(), reinterpret_cast<sockaddr*>(&address), sizeof address) != 0 &&
         errno == ECONNREFUSED;
}

Status SharedSocket::link_into_place() const {
  const int directory = directory_.get();
  const std::string link = own_name_ + ".new";
  if (::linkat(directory, own_name_.c_str(), directory, link.c_str(), 0) != 0 ||
      ::renameat(directory, link.c_str(), directory, name_.c_str()) != 0)
    return system_failure("create the socket", name_);
  return {};
}

}  // namespace etcfs::csi
