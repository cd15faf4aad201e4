// How `etcfsctl locks` reads the advisory locks that exist only in the memory of a node.
#pragma once

#include <cstddef>
#include <string_view>

namespace etcfs::fs {

// Reading the extended attribute with this prefix and a decimal N returns the entries from the Nth
// on. The kernel restricts the namespace to root. Each entry is a line:
//   INO WAITING FLOCK EXCLUSIVE START END PID
inline constexpr std::string_view kLocksRequest = "trusted.etcfs.locks.";
inline constexpr std::size_t kLocksPerReply = 500;  // fits the 64 KiB of an attribute

// With the suffix INO.EPOCH.NODE, the mount asks that lock master for the file's list. The value is
// an AdvisoryLocks record. The request fails with EAGAIN if the master does not return the list.
inline constexpr std::string_view kMasterListRequest = "trusted.etcfs.locks.of.";

}  // namespace etcfs::fs
