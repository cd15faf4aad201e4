// The size that the kernel has for a file, by which it ends reads and lseek(SEEK_END), and refuses
// page faults. No notification lowers it, and the answer to a GETATTR does not where the kernel has
// learned anything else of the inode since it asked: the reader then goes by the old size. So we
// ask it ourselves, as a process that has the file open would, until it knows. Only src/fuse/*.cc
// include this.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/ids.h"
#include "fs/types.h"

namespace etcfs::fuse {

struct OwnMount {
  std::string path;    // where it was mounted; it may have moved since
  std::string device;  // major:minor
};

// Both block, in a thread that no request waits for, until `over()`; false: it cannot be told.
// What the kernel has is what it was answered.
bool ask_for_size(const OwnMount& mount, Ino ino, const std::function<bool()>& over);
// It has this one: to be called where ask_for_size() is stuck, since the kernel sets the size and
// then waits for pages behind it that READs have locked.
bool watch_size(const OwnMount& mount, Ino ino, std::uint64_t size,
                const std::function<bool()>& over);

// Like ask_for_size(), for the mode and the owner.
bool ask_for_permissions(const OwnMount& mount, Ino ino, const std::function<bool()>& over);

// Opens the file in the same way and waits until the kernel has sent its dirty pages. Blocks the
// thread.
bool write_pages_back(const OwnMount& mount, Ino ino);

// Opens the file in the same way without waiting, and closes it. That breaks the leases which
// conflict with the access mode. Blocks the thread.
void open_and_close(const OwnMount& mount, Ino ino, int access_mode);

// Opens a directory in the same way. Blocks the thread. -1 if that fails.
int open_directory(const OwnMount& mount, Ino ino);

// This GETATTR is of a thread in ask_for_size(): it must be answered from memory. (A caller of
// another PID namespace is 0.)
bool is_own_question(std::int32_t tid);
// Such a thread enters a bind mount if the first mount is gone. The node may have neither the lock
// nor the record of that directory, so the reply repeats what the kernel has.
std::optional<fs::Attr> attributes_of_bound_directory(Ino ino);

}  // namespace etcfs::fuse
