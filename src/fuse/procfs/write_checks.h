// Recognizes the kernel's checks of write permission, so that a snapshot can answer them as a
// read-only mount does.
//
// FUSE has no flag for a read-only subtree, and with POSIX ACLs the kernel never sends ACCESS. It
// does refresh expired attributes before each check, and fails the check with the error of that
// GETATTR. The request does not say what is being checked, but /proc does.
//
// Nothing is protected this way: every request for a change of a snapshot fails by itself.
#pragma once

#include <cstdint>

#include "fs/types.h"

namespace etcfs::fuse {

// Both may block, and return false if the answer is unknown.

// True if the caller has sent its GETATTR to check for permission to write to this inode.
bool is_write_check(const fs::Caller& caller, const fs::Attr& inode);
// True if the thread has sent its LOOKUP for the name that it wants to remove.
bool is_removal_lookup(std::int32_t tid);

}  // namespace etcfs::fuse
