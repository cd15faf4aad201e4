#include "daemon/transfer/holder_directory.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>

#include <algorithm>
#include <cerrno>
#include <climits>
#include <cstring>
#include <filesystem>
#include <vector>

#include "base/log.h"
#include "os/descriptor_messages.h"

namespace etcfs::daemon {
namespace {

using block::Fd;

constexpr std::array<std::string_view, 6> kRoleNames{"owner",   "starting", "successor",
                                                     "standby", "keeper",   "leaving"};
constexpr const char* kLockFile = "lock";
constexpr int kReplyTimeoutMs = 1000;
constexpr std::size_t kMaxIdentityBytes = 2 * PATH_MAX;

Fd new_socket() { return Fd(::socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC | SOCK_NONBLOCK, 0)); }

// `call` is bind or connect.
bool at_address(decltype(::connect) call, const Fd& socket, const std::string& path) {
  sockaddr_un address{.sun_family = AF_UNIX};
  path.copy(address.sun_path, sizeof address.sun_path - 1);
  return call(socket.get(), reinterpret_cast<sockaddr*>(&address), sizeof address) == 0;
}

bool peer_is_root(const Fd& socket) {
  ucred peer{};
  socklen_t size = sizeof peer;
  return ::getsockopt(socket.get(), SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 && peer.uid == 0;
}

// The first message is a mount's identity, with its descriptors attached. If the identity ends in
// this suffix, a second message has those of the sync barrier. An owner of release 0.2, which would
// not serve them, refuses such an identity. A keeper of that release passes it on without them.
constexpr std::string_view kBarrierSuffix = " sync-barrier";

// The last message has the store of the lock proxies. Release 0.4 neither sends nor reads it.
constexpr std::string_view kProxyStoreText = "lock-proxies";

void send_message(const Fd& socket, std::string_view text, std::span<const Fd> files) {
  std::vector<int> numbers(files.size());
  std::ranges::transform(files, numbers.begin(), &Fd::get);
  os::send_descriptors(socket.get(), text, numbers);  // a probe has hung up
}

// Returns the text if the message has exactly as many descriptors as `files`, and an empty text if
// the peer has closed the socket.
std::optional<std::string> receive_message(const Fd& socket, std::span<Fd> files) {
  pollfd readable{socket.get(), POLLIN, 0};
  if (::poll(&readable, 1, kReplyTimeoutMs) != 1) return std::nullopt;
  auto message = os::receive_descriptors(socket.get(), kMaxIdentityBytes);
  if (!message || (!message->text.empty() && message->files.size() != files.size()))
    return std::nullopt;
  if (!message->text.empty()) std::ranges::move(message->files, files.begin());
  return message->text;
}

void send_offer(const Fd& socket, const HeldMount& mount) {
  const bool with_barrier = mount.barrier[0].get() >= 0;
  send_message(socket, mount.identity + std::string(with_barrier ? kBarrierSuffix : ""),
               mount.descriptors);
  if (with_barrier) send_message(socket, kBarrierSuffix, mount.barrier);
  if (mount.proxy_store.get() >= 0) send_message(socket, kProxyStoreText, {&mount.proxy_store, 1});
}

std::optional<HeldMount> receive_offer(const Fd& socket) {
  if (!peer_is_root(socket)) return std::nullopt;
  HeldMount mount;
  mount.identity = receive_message(socket, mount.descriptors).value_or("");
  if (mount.identity.empty()) return std::nullopt;
  if (mount.identity.ends_with(kBarrierSuffix)) {
    mount.identity.resize(mount.identity.size() - kBarrierSuffix.size());
    if (!receive_message(socket, mount.barrier)) return std::nullopt;
    mount.lacks_barrier = mount.barrier[0].get() < 0;
  }
  if (!receive_message(socket, {&mount.proxy_store, 1})) return std::nullopt;
  return mount;
}

}  // namespace

HeldMount HeldMount::copy_of(const Supervised& supervised, const std::string& identity) {
  const auto copy = [](int fd) { return Fd(::fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1)); };
  HeldMount mount{.proxy_store = copy(supervised.proxy_store),
                  .descriptors = {copy(supervised.fuse_fd), copy(supervised.memory[0]),
                                  copy(supervised.memory[1]), copy(supervised.request_journal),
                                  Fd(::eventfd(0, EFD_CLOEXEC))},
                  .identity = identity};
  if (has_barrier(supervised))
    std::ranges::transform(supervised.barrier, mount.barrier.begin(), copy);
  return mount;
}

Supervised HeldMount::borrow() const {
  return {.fuse_fd = descriptors[kFuse].get(),
          .memory = {descriptors[kMemory0].get(), descriptors[kMemory1].get()},
          .request_journal = descriptors[kJournal].get(),
          .barrier = {barrier[0].get(), barrier[1].get()},
          .proxy_store = proxy_store.get()};
}

void HeldMount::end() const { ::eventfd_write(descriptors[kEndEvent].get(), 1); }

bool HeldMount::has_ended() const {
  // An aborted FUSE connection reports POLLERR.
  pollfd events[] = {{descriptors[kEndEvent].get(), POLLIN, 0}, {descriptors[kFuse].get(), 0, 0}};
  return ::poll(events, 2, 0) > 0;
}

struct HolderDirectory::Peers {
  std::vector<std::pair<Role, Fd>> connected;
  bool complete = true;  // false: a holder has changed during the scan, or does not accept
};

Result<void> HolderDirectory::open(const std::string& path) {
  const std::string subject = "handover directory " + path;
  if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) return system_failure(subject);
  directory_ = Fd(::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  struct stat status {};
  if (directory_.get() < 0 || ::fstat(directory_.get(), &status) != 0)
    return system_failure(subject);
  if (status.st_uid != 0 || (status.st_mode & (S_IWGRP | S_IWOTH)) != 0)
    return invalid(subject + ": root must own it, and no other user may write to it");
  base_ = fmt::format("/proc/self/fd/{}/", directory_.get());
  const Fd lock(::open((base_ + kLockFile).c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
  if (lock.get() < 0) return system_failure(subject + ": cannot create its lock file");
  return {};
}

bool HolderDirectory::try_lock() {
  if (lock_.get() >= 0) return true;
  Fd file(::openat(directory_.get(), kLockFile, O_RDWR | O_CLOEXEC));
  if (::flock(file.get(), LOCK_EX | LOCK_NB) != 0) return false;
  lock_ = std::move(file);
  return true;
}

// The socket gets a role only once it listens: other processes remove one that refuses them.
bool HolderDirectory::listen() {
  std::uint64_t unique = 0;
  if (::getrandom(&unique, sizeof unique, 0) < 0) return false;  // layout: pids repeat in pods
  id_ = fmt::format("{:016x}", unique);
  name_ = "new." + id_;
  Fd socket = new_socket();
  if (::fchmod(socket.get(), 0600) != 0 || !at_address(::bind, socket, base_ + name_) ||
      ::listen(socket.get(), SOMAXCONN) != 0)
    return false;
  listener_ = std::move(socket);
  return true;
}

bool HolderDirectory::announce(Role role) {
  if (listener_.get() >= 0 || listen()) {
    const auto name = fmt::format("{}.{}", kRoleNames.at(static_cast<std::size_t>(role)), id_);
    if (name == name_ || ::rename((base_ + name_).c_str(), (base_ + name).c_str()) == 0) {
      name_ = name;
      return true;
    }
  }
  if (!std::exchange(failure_logged_, true))
    ETCFS_LOG_ERROR("cannot offer the mount in the handover directory",
                    log::field("error", std::strerror(errno)));
  return false;
}

void HolderDirectory::withdraw() {
  if (listener_.get() >= 0) ::unlinkat(directory_.get(), name_.c_str(), 0);
  listener_ = Fd();
}

void HolderDirectory::send_copies(const HeldMount& mount) const {
  for (;;) {
    const Fd peer(::accept4(listener_.get(), nullptr, nullptr, SOCK_CLOEXEC));
    if (peer.get() < 0) return;
    if (peer_is_root(peer)) send_offer(peer, mount);
  }
}

HolderDirectory::Peers HolderDirectory::connect_to_others() const {
  Peers peers;
  std::error_code error, ignored;
  for (const auto& entry : std::filesystem::directory_iterator(base_, error)) {
    const auto* role = std::ranges::find(kRoleNames, entry.path().stem().string());
    if (role == kRoleNames.end() || entry.path().filename() == name_ || !entry.is_socket(ignored))
      continue;
    if (Fd socket = new_socket(); at_address(::connect, socket, entry.path())) {
      peers.connected.emplace_back(static_cast<Role>(role - kRoleNames.begin()), std::move(socket));
    } else {
      if (errno == ECONNREFUSED) ::unlink(entry.path().c_str());  // its process was killed
      peers.complete = false;
    }
  }
  if (error) peers.complete = false;
  return peers;
}

std::set<Role> HolderDirectory::other_roles() const {
  std::set<Role> roles;
  for (const Peers peers = connect_to_others(); const auto& [role, socket] : peers.connected)
    roles.insert(role);
  return roles;
}

void HolderDirectory::follow_owner(HeldMount& mount) const {
  const std::uint64_t server = last_to_serve(mount.borrow());
  if (server == mount.store_of_server) return;
  for (const Peers peers = connect_to_others(); const auto& [role, socket] : peers.connected) {
    auto offer = role == Role::kOwner ? receive_offer(socket) : std::nullopt;
    if (!offer) continue;
    mount.proxy_store = std::move(offer->proxy_store);
    mount.store_of_server = server;
  }
}

HolderDirectory::Fetched HolderDirectory::fetch() const {
  const Peers peers = connect_to_others();
  Fetched fetched{.certain = peers.complete};
  for (const auto& [role, socket] : peers.connected) {
    auto mount = receive_offer(socket);
    if (!mount) fetched.certain = false;
    if (!mount || mount->has_ended()) continue;
    if (!mount->lacks_barrier) return {std::move(mount)};
    fetched.mount = std::move(mount);
  }
  // A barrier that a silent holder keeps and nobody serves would make sync hang.
  if (!fetched.certain) fetched.mount.reset();
  return fetched;
}

}  // namespace etcfs::daemon
