// The mount that a killed node leaves behind. A mount counts as dead only if it has one of our
// types and the kernel reports that its FUSE connection has ended.
#pragma once

#include <string>

#include "daemon/mount.h"

namespace etcfs::daemon {

// Like resolve_mountpoint(), but accepts a dead mount. Forks, so call it before any thread starts.
Result<std::string> resolve_new_mountpoint(const std::string& path);

// Call this directly before mount(2). A start that fails earlier then leaves the dead mount in
// place, and programs get errors instead of writing to the directory below it.
void detach_dead_mounts(const std::string& mountpoint);

// Drops the cached pages of open files on all dead mounts, and leaves the mounts in place. Forks.
// False if the mount table cannot be read.
bool invalidate_dead_mounts();

// Unlike realpath(), this sends no request to a mount at `path`. Empty on failure.
std::string canonical_path(const std::string& path);

// Aborts and detaches a mount that has no supervisor and does not reply. The caller must know that
// no process in another pid namespace serves it.
void abort_if_hung(const std::string& mountpoint);

}  // namespace etcfs::daemon
