#include "fuse/notifier.h"

#include <poll.h>
#include <sys/uio.h>

#include <boost/container/small_vector.hpp>
#include <cerrno>
#include <cstring>
#include <vector>

#include "base/log.h"

namespace etcfs::fuse {
namespace {

bool disconnected(int fd) {
  pollfd connection{fd, 0, 0};
  return ::poll(&connection, 1, 0) == 1 && (connection.revents & POLLERR) != 0;
}

int send(int fd, int code, std::initializer_list<iovec> parts) {
  fuse_out_header header{};
  header.error = code;
  header.len = sizeof header;
  iovec iov[4];
  iov[0] = {&header, sizeof header};
  int count = 1;
  for (const iovec& part : parts) {
    iov[count++] = part;
    header.len += static_cast<std::uint32_t>(part.iov_len);
  }
  for (;;) {
    if (::writev(fd, iov, count) >= 0) return 0;
    // Recent kernels reject notifications with EINVAL once the connection has ended.
    if (errno == EINVAL) return disconnected(fd) ? ENODEV : EINVAL;
    if (errno != EINTR) return errno;
  }
}

iovec bytes_of(const void* data, std::size_t size) { return {const_cast<void*>(data), size}; }

}  // namespace

int notify_expire_entry(int fd, Ino parent, std::string_view name) {
  fuse_notify_inval_entry_out out{};
  out.parent = to_node(parent);
  out.namelen = static_cast<std::uint32_t>(name.size());
  out.flags = FUSE_EXPIRE_ONLY;
  const char end = 0;
  return send(fd, FUSE_NOTIFY_INVAL_ENTRY,
              {bytes_of(&out, sizeof out), bytes_of(name.data(), name.size()), bytes_of(&end, 1)});
}

int notify_inval_inode(int fd, Ino ino, std::int64_t offset, std::int64_t length) {
  fuse_notify_inval_inode_out out{};
  out.ino = to_node(ino);
  out.off = offset;
  out.len = length;
  return send(fd, FUSE_NOTIFY_INVAL_INODE, {bytes_of(&out, sizeof out)});
}

int notify_store_nothing(int fd, Ino ino, std::uint64_t offset) {
  fuse_notify_store_out out{};
  out.nodeid = to_node(ino);
  out.offset = offset;
  return send(fd, FUSE_NOTIFY_STORE, {bytes_of(&out, sizeof out)});
}

// An invalidation would make the kernel discard the attributes of a reply in
// flight. Recent kernels return EINVAL for an inode that they have, unless it is a regular file.
bool probe_inode(int fd, Ino ino) {
  const int error = notify_store_nothing(fd, ino, 0);
  return error == 0 || error == EINVAL;
}

int notify_resend(int fd) { return send(fd, kNotifyResend, {}); }

int notify_prune(int fd, std::span<const Ino> inodes) {
  std::vector<std::uint64_t> nodes;
  nodes.reserve(inodes.size());
  for (Ino ino : inodes) nodes.push_back(to_node(ino));
  NotifyPruneOut out;
  out.count = static_cast<std::uint32_t>(nodes.size());
  return send(fd, kNotifyPrune,
              {bytes_of(&out, sizeof out), bytes_of(nodes.data(), nodes.size() * sizeof nodes[0])});
}

bool send_reply_parts(int fd, std::uint64_t unique, int error, ReplyParts payload) {
  fuse_out_header out{sizeof out, -error, unique};
  boost::container::small_vector<iovec, 5> iov{bytes_of(&out, sizeof out)};
  for (const auto part : payload) {
    if (part.empty()) continue;
    iov.push_back(bytes_of(part.data(), part.size()));
    out.len += static_cast<std::uint32_t>(part.size());
  }
  if (::writev(fd, iov.data(), static_cast<int>(iov.size())) >= 0) return true;
  if (errno != ENOENT && errno != ENODEV)
    ETCFS_LOG_WARN("FUSE reply failed", log::field("error", std::strerror(errno)));
  return false;
}

void send_reply(int fd, std::uint64_t unique, int error, std::span<const std::byte> payload) {
  send_reply_parts(fd, unique, error, {&payload, 1});
}

bool means_nothing_cached(int error) {
  switch (error) {
    case ENOENT:  // inode or name not in the caches
    case ENOTDIR:
    case ENODEV:  // the mount is gone
    case ENOTCONN:
    case ECONNABORTED:
    case EPERM:
      return true;  // no mount behind this descriptor
    default:
      return false;
  }
}

}  // namespace etcfs::fuse
