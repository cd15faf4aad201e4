// The kernel's FUSE protocol, as far as used here. Only src/fuse/*.cc include this.
//
// Debian 12's headers know protocol 7.38; what is newer is named here.
#pragma once

#include <fcntl.h>
#include <linux/fuse.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/ids.h"

namespace etcfs::fuse {

inline constexpr std::uint64_t kInitDirectIoAllowMmap = 1ull
                                                        << 36;  // FUSE_DIRECT_IO_ALLOW_MMAP, 7.39
inline constexpr int kNotifyPrune = 9;                          // FUSE_NOTIFY_PRUNE, 7.45
inline constexpr int kNotifyResend = 7;                         // FUSE_NOTIFY_RESEND
inline constexpr std::uint64_t kResent = 1ull << 63;  // in the number of a request that comes again
inline constexpr std::uint32_t kMaxTransfer = 1024 * 1024;  // of one READ or WRITE
inline constexpr std::size_t kRequestBufferBytes = kMaxTransfer + 4096;

inline constexpr std::uint32_t kOpStatx = 52;  // FUSE_STATX, 7.39
struct StatxOut {
  std::uint64_t attr_valid = 0;
  std::uint32_t attr_valid_nsec = 0, flags = 0;
  std::uint64_t spare[2] = {};
  struct statx stat {};  // the protocol's structure has the same layout
};
static_assert(sizeof(StatxOut) == 288);

struct NotifyPruneOut {  // followed by `count` node ids
  std::uint32_t count = 0;
  std::uint32_t padding = 0;
  std::uint64_t spare = 0;
};

using ReplyParts = std::span<const std::span<const std::byte>>;  // sent as one message

constexpr bool takes_no_reply(const fuse_in_header& request) {
  return request.opcode == FUSE_FORGET || request.opcode == FUSE_BATCH_FORGET ||
         request.opcode == FUSE_INTERRUPT;
}

constexpr bool is_close(const fuse_in_header& request) {
  return request.opcode == FUSE_FLUSH || request.opcode == FUSE_RELEASE ||
         request.opcode == FUSE_RELEASEDIR;
}

template <class T>
const T& argument(const fuse_in_header& header) {
  return *reinterpret_cast<const T*>(&header + 1);
}

inline bool is_mapped_write(const fuse_in_header& request) {
  return request.opcode == FUSE_WRITE &&
         (argument<fuse_write_in>(request).write_flags & FUSE_WRITE_CACHE) != 0;
}

// True if every request with this opcode changes data, attributes or names.
constexpr bool changes_tree(std::uint32_t opcode) {
  switch (opcode) {
    case FUSE_WRITE:
    case FUSE_SETATTR:
    case FUSE_FALLOCATE:
    case FUSE_COPY_FILE_RANGE:
    case FUSE_CREATE:
    case FUSE_TMPFILE:
    case FUSE_MKNOD:
    case FUSE_MKDIR:
    case FUSE_SYMLINK:
    case FUSE_LINK:
    case FUSE_UNLINK:
    case FUSE_RMDIR:
    case FUSE_RENAME:
    case FUSE_RENAME2:
    case FUSE_SETXATTR:
    case FUSE_REMOVEXATTR:
      return true;
    default:
      return false;
  }
}

// True if the request changes the filesystem, takes a lock, or confirms that changes are durable.
inline bool is_change(const fuse_in_header& request) {
  switch (request.opcode) {
    case FUSE_OPEN:
      return (argument<fuse_open_in>(request).flags & (O_ACCMODE | O_TRUNC)) != O_RDONLY;
    case FUSE_SETLK:
    case FUSE_SETLKW:
      return argument<fuse_lk_in>(request).lk.type != F_UNLCK;
    case FUSE_IOCTL:
      return (_IOC_DIR(argument<fuse_ioctl_in>(request).cmd) & _IOC_WRITE) != 0;
    case FUSE_FSYNC:
    case FUSE_FSYNCDIR:
      return true;
    default:
      return changes_tree(request.opcode);
  }
}

// True if the calling thread has processed its earlier replies, and waits for this one. That does
// not hold for background requests, or for a GETXATTR that a security module sends during a lookup.
constexpr bool follows_earlier_replies(const fuse_in_header& request) {
  switch (request.opcode) {
    case FUSE_LOOKUP:
    case FUSE_GETATTR:
    case FUSE_SETATTR:
    case FUSE_CREATE:
    case FUSE_MKNOD:
    case FUSE_MKDIR:
    case FUSE_SYMLINK:
    case FUSE_LINK:
    case FUSE_UNLINK:
    case FUSE_RMDIR:
    case FUSE_RENAME:
    case FUSE_RENAME2:
    case FUSE_OPEN:
    case FUSE_OPENDIR:
    case FUSE_READDIRPLUS:
    case FUSE_FLUSH:
      return true;
    default:
      return false;
  }
}

// The node id for fs::Entry::stand_in: this bit, the inode's family, and a serial as the index.
// A rename checks permissions only on directories, and other calls get no stand-in for a file, so
// only those of directories are ever resolved.
inline constexpr std::uint64_t kStandInBit = 1ull << 63;
constexpr bool is_stand_in(std::uint64_t node) { return (node & kStandInBit) != 0; }

// The root of the mount is node 1 for the kernel; every other node id is the inode number.
constexpr Ino to_ino(std::uint64_t node) {
  if (is_stand_in(node)) return Ino(Ino{node & ~kStandInBit}.family(), 0);
  return node == FUSE_ROOT_ID ? kRootIno : Ino{node};
}
constexpr std::uint64_t to_node(Ino ino) { return ino == kRootIno ? FUSE_ROOT_ID : ino.v; }

}  // namespace etcfs::fuse
