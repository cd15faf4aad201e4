// HostLocks: the seam to what the kernel keeps about this host's programs without telling FUSE:
// their flocks on directories, and their mappings. Real: fuse/procfs/host_locks.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>

#include "base/ids.h"
#include "base/result.h"

namespace etcfs::fs {

enum class FlockMode { kNone, kShared, kExclusive };

inline bool exclude_each_other(FlockMode a, FlockMode b) {
  return a != FlockMode::kNone && b != FlockMode::kNone &&
         (a == FlockMode::kExclusive || b == FlockMode::kExclusive);
}

// The strongest modes in which programs hold a directory and wait for it.
struct LocalFlock {
  FlockMode held = FlockMode::kNone, wanted = FlockMode::kNone;
  friend bool operator==(const LocalFlock&, const LocalFlock&) = default;
};

struct FlockTable {
  std::map<Ino, LocalFlock> directories;  // of this mount; without the daemon's own locks
  std::size_t host_locks = 0;             // of all kinds; the cost of the read grows with them
};

struct OpenDirectories {
  std::map<Ino, FlockMode> locks;  // has every directory that the process has open on this mount
  std::size_t descriptors = 0, directories = 0;  // the cost of the search grows with both
};

// A request that opens or changes something, before it runs.
struct ProgramAccess {
  std::int32_t thread = 0;  // 0: unknown, as for the writeback of mapped pages
  Ino target;               // a file, or the directory in which a name changes
  Ino destination;          // the second directory of a rename
  bool changes = false;
  bool mapped = false;
  bool may_wait = false;  // an open that destroys nothing, and that the kernel repeats after ESTALE
};

class HostLocks {
 public:
  virtual ~HostLocks() = default;

  // 0 if the thread is invisible or the daemon's own. Does not block.
  virtual std::int32_t process_of(std::int32_t thread) = 0;
  // These block for a bounded time. Nothing: it cannot be told now.
  virtual std::optional<FlockTable> read_flocks() = 0;
  virtual std::optional<OpenDirectories> read_directories(std::int32_t thread) = 0;
  virtual bool maps_writable(std::int32_t process, Ino file) = 0;
  // Sends SIGBUS to the threads that sleep on a futex in such a mapping. Does not block.
  virtual void end_futex_waits(std::int32_t process, Ino file) = 0;

  // Sets the daemon's own flock on a directory that a program has open. Blocks for a bounded time.
  // kWouldBlock: a program has a conflicting lock. After any error the daemon has no lock there.
  virtual Result<void> set_proxy(Ino directory, FlockMode mode) = 0;
  // Does not block. Proxies outlast an epoch and the serving process.
  virtual std::map<Ino, FlockMode> proxies() const = 0;
};

}  // namespace etcfs::fs
