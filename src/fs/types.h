// What operations take and give, free of any FUSE type.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "base/units.h"
#include "block/device.h"
#include "fs/permissions/credentials.h"

namespace etcfs::fs {

using Handle = std::uint64_t;  // of an open file or directory; never 0

// Who asks. The rules that apply to a caller are in permissions/permissions.h.
struct Caller {
  std::uint32_t uid = 0, gid = 0;
  std::int32_t pid = 0;
  std::uint32_t umask = 0;
  std::uint64_t request = 0;          // the kernel's number; 0: none, or nobody would ask again
  std::function<bool()> interrupted;  // polled where a wait may be broken off; may be empty
  // Loaded on first use. Empty, or returns null, if they are unknown.
  std::function<const Credentials*()> credentials;
};

// As much of a caller as the permission rules and the bodies of operations may know.
class Identity {
 public:
  // A local thread, whose credentials are read only if a rule needs them.
  Identity(const Caller& local)
      : uid(local.uid), gid(local.gid), umask(local.umask), local_(&local) {}
  // Plain values, such as another node would send. `credentials` may be null.
  Identity(std::uint32_t user, std::uint32_t group, std::uint32_t mask,
           const Credentials* credentials)
      : uid(user), gid(group), umask(mask), known_(credentials) {}

  // Null if they are unknown.
  const Credentials* credentials() const {
    return local_ && local_->credentials ? local_->credentials() : known_;
  }

  const std::uint32_t uid, gid, umask;

 private:
  const Caller* local_ = nullptr;
  const Credentials* known_ = nullptr;
};

struct Attr {
  Ino ino;
  std::uint32_t mode = 0, uid = 0, gid = 0, nlink = 0;
  std::uint64_t size = 0, blocks512 = 0, rdev = 0;
  WallTime atime, mtime, ctime, btime;
};
struct AttrReply {
  Attr attr;
  Nanos attr_timeout{0};
};
// ino 0: the name does not exist, and that may be cached for entry_timeout.
struct Entry {
  Ino ino;
  Attr attr;
  Nanos attr_timeout{0}, entry_timeout{0};
  // An inode that has moved, looked up by a rename or a stat. The kernel gets a node id for one
  // use. It would otherwise fail to move a directory's cached entry, or find one inode under both
  // names and complete the rename by itself.
  bool stand_in = false;
};

// For a name that is to be created or removed.
inline Result<void> check_name(std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  const bool valid = !name.empty() && name != "." && name != ".." &&
                     name.find('/') == std::string_view::npos &&
                     name.find('\0') == std::string_view::npos;
  return valid ? Result<void>{} : Reason::kInvalid;
}

// Fields of chmod/chown/truncate/utimens; set ones only.
struct SetAttr {
  std::optional<std::uint32_t> mode, uid, gid;
  std::optional<std::uint64_t> size;
  struct When {
    bool now = false;  // UTIME_NOW: the server's clock
    WallTime time;
  };
  std::optional<When> atime, mtime;
  std::optional<WallTime> ctime;
  bool kill_suidgid = false;  // FATTR_KILL_SUIDGID (killpriv v2)
  Handle handle = 0;          // of ftruncate(2); 0: none
  bool after_failed_write = false;  // a direct one, through that handle
};

enum class FileType : std::uint8_t {
  kFifo = 1,
  kChar = 2,
  kDirectory = 4,
  kBlock = 6,
  kRegular = 8,
  kSymlink = 10,
  kSocket = 12
};  // as DT_*

inline constexpr int kOpenForExec = 0x20;  // __FMODE_EXEC, in the open flags of execve(2)

struct OpenReply {
  Handle handle = 0;
  bool keep_cache = false;  // pages (or the listing) the kernel has are still right
  bool direct_io = false;
  bool cache_readdir = false;
};

struct Created {
  Entry entry;
  OpenReply open;
};

// fallocate(2).
struct Allocation {
  enum class What {
    kReserve,  // blocks for all that has none
    kZero,     // the same, and all of it reads as zeros
    kPunch     // its blocks are given back
  } what = What::kReserve;
  std::uint64_t offset = 0, length = 0;  // bytes
  bool keep_size = false;                // else the file reaches to the end of it, at least
};

struct CopyRange {
  Ino from, to;
  Handle to_handle = 0;
  std::uint64_t from_offset = 0, to_offset = 0, length = 0;
};

struct Process;

// An open descriptor, as far as it must outlive the node that served it: this process, or this
// epoch.
struct OpenDescriptor {
  Handle handle = 0;
  Ino ino;
  int flags = 0;
  bool directory = false, direct = false;
  bool lost = false;  // a write through it that was acknowledged is lost: it hears so once (EIO)
  bool unlocked = false;         // so are advisory locks that were taken through it: the same
  bool failed = false;           // it changes nothing any more
  bool stops_holders = false;    // it lost a lock, so its processes change nothing any more
  bool holders_pending = false;  // they have yet to be found
  bool new_failure = false;      // it has failed since the end of the last rejoin
  // A file's: another node has changed it in a fence, so it only appends. A directory's: its flock
  // may have conflicted with that of another node.
  bool outdated = false;
  std::int32_t opener = 0;       // a thread; not journaled
  Time opened{};
  std::shared_ptr<const Process> opener_process;  // not journaled
};

// Bytes to be answered: pieces stay valid until the next blocking call or the end of this object.
struct ReadReply {
  std::vector<std::span<const std::byte>> pieces;
  std::vector<block::Buffer> owned;
  std::size_t bytes() const {
    std::size_t n = 0;
    for (auto p : pieces) n += p.size();
    return n;
  }
};

struct WriteFlags {
  bool append = false;        // O_APPEND in the descriptor's flags
  bool sync = false;          // O_SYNC
  bool dsync = false;         // O_DSYNC
  bool writeback = false;     // FUSE_WRITE_CACHE: pages of a mapping, no descriptor's write
  bool kill_suidgid = false;  // FUSE_WRITE_KILL_SUIDGID
  bool bypasses_cache = false;
};

struct WriteRequest {
  std::uint64_t offset = 0;
  std::span<const std::byte> data;
  bool append = false;  // at the end of the file, wherever that is by then
  bool mapped = false;  // the writeback of a mapping's pages
  bool clears_set_id = false;
  bool bypasses_cache = false;  // the kernel has not copied it into its page cache
  bool sync_follows = false;
  // If set, it is asked at the moment of the write, with the offset. False refuses it (kTooLate).
  std::function<bool(std::uint64_t)> admit{};
};

// A READ or WRITE that is held back for the next epoch. The kernel keeps its pages locked.
struct ParkedRequest {
  Ino ino;
  std::uint64_t offset = 0, size = 0;
  bool write = false, direct = false;
};

struct DirItem {
  std::string_view name;
  Ino ino;
  FileType type = FileType::kRegular;
  std::uint64_t next_offset = 0;  // where a listing goes on behind this item
  const Entry* entry = nullptr;   // readdirplus: null = by name only
};
// False: no room, the item was not taken.
using DirFiller = std::function<bool(const DirItem&)>;

struct StatFs {
  std::uint64_t block_bytes = kBlockBytes, blocks = 0, free_blocks = 0, files = 0, free_files = 0;
  std::uint64_t available_blocks = 0;  // the free blocks that new data may use
  std::uint32_t name_max = 255;
};

// The last known answers to df(1) and to stat(1) of the mount point.
struct MountSummary {
  StatFs usage;
  Attr root;
  std::optional<std::string> root_acl;  // empty: the root has none; absent: not known
};

enum class XattrMode { kAny, kCreate, kReplace };
struct XattrChange {
  std::string_view name;
  std::optional<std::string_view> value;  // empty: remove the attribute
  XattrMode mode = XattrMode::kAny;
};
enum class RenameMode { kReplace, kNoReplace, kExchange };
enum class SeekWhat { kData, kHole };

// A name in a directory.
struct Place {
  Ino parent;
  std::string_view name;
};

struct RenameRequest {
  Place from, to;
  RenameMode mode = RenameMode::kReplace;
  bool whiteout = false;  // a character device 0:0 takes the source's place, for overlayfs
};

// An advisory lock request (fcntl, OFD and flock; flock covers everything).
struct LockRequest {
  enum class Kind { kPosix, kFlock } kind = Kind::kPosix;  // the kernel gives OFD locks as kPosix
  enum class Type { kRead, kWrite, kUnlock } type = Type::kUnlock;
  std::uint64_t start = 0, end = UINT64_MAX;  // inclusive
  std::uint64_t owner = 0;
  std::int32_t pid = 0;
};

}  // namespace etcfs::fs
