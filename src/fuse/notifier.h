// Notifications to the kernel in the raw protocol; each call may block (see kernel_cache.h). No
// state but the descriptor: callable from any thread. Only src/fuse/*.cc include this.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "base/ids.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {

// 0, or the errno: ENOENT: the kernel has no such inode or name,
// ENODEV/ECONNABORTED/ENOTCONN/EPERM: no mount any more.
int notify_expire_entry(int fd, Ino parent, std::string_view name);
// offset < 0: attributes only; length 0: to the end.
int notify_inval_inode(int fd, Ino ino, std::int64_t offset, std::int64_t length);
// Touches no page, but raises the kernel's size of the file to the offset.
int notify_store_nothing(int fd, Ino ino, std::uint64_t offset);
// Whether the kernel has the inode. Changes nothing, and blocks only during its eviction.
bool probe_inode(int fd, Ino ino);
// The requests that have been read and not answered come again.
int notify_resend(int fd);
int notify_prune(int fd, std::span<const Ino> inodes);

// Whether the errno says that the kernel has nothing of what was to be dropped.
bool means_nothing_cached(int error);

// Replies to a request. `error` is 0 or a positive errno. False: the kernel did not take the reply.
bool send_reply_parts(int fd, std::uint64_t unique, int error, ReplyParts payload);
void send_reply(int fd, std::uint64_t unique, int error, std::span<const std::byte> payload);

}  // namespace etcfs::fuse
