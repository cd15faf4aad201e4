// What a process has left in the memory file for the one that goes on after it
// (docs/architecture/successor.md), as far as the filesystem is concerned, and the form of those
// records.
#pragma once

#include <cstdint>
#include <vector>

#include "base/ids.h"
#include "base/memory_file.h"
#include "cluster/loan_client.h"
#include "fs/durability/discarded_files.h"
#include "fs/types.h"

namespace etcfs::fs {

struct LegacySegment {
  Ino ino;
  std::uint64_t first = 0;     // file block
  std::uint32_t blocks = 0;    // at most 256
  std::uint64_t position = 0;  // of the bytes, in MemoryFile::buffers()
  std::uint64_t order = 0;
  const std::byte* data = nullptr;  // the bytes in this process
};

struct LegacyFile {  // with something that was not published
  Ino ino;
  std::uint64_t size = 0, cut = 0;
  WallTime mtime, ctime;
  std::uint32_t mode = 0;
  std::vector<LegacySegment> segments;  // older ones first
};

// A request that has had its effect. What its answer says, as far as it cannot be looked up.
struct Effect {
  std::uint64_t request = 0;  // the kernel's number of it
  Ino ino;                    // what was made, opened or changed
  Handle handle = 0;
  std::uint64_t value = 0;  // bytes written

  // A request that was sent to another node under `id`, and whose outcome is not known. `written`
  // is the file of a write, or kNewKind for an operation that release 0.3 does not forward.
  static constexpr Ino kNewKind{UINT64_MAX};
  static Effect forwarded(std::uint64_t request, std::uint64_t id, Ino written) {
    return {request, Ino{}, written.v, id};
  }
  bool is_forwarded() const { return ino == Ino{} && value != 0; }
  // What remains true if this node's uncommitted steps are lost.
  Effect without_local_result() const { return is_forwarded() ? *this : Effect{.request = request}; }
  Ino written_elsewhere() const { return is_forwarded() && Ino{handle} != kNewKind ? Ino{handle} : Ino{}; }
};

struct LegacyLock {  // an advisory lock of a process here
  Ino ino;
  LockRequest lock;
};

struct LockOwner {  // has locked through this descriptor and not closed it since
  Handle handle = 0;
  std::uint64_t owner = 0;
};

struct Legacy {
  std::vector<OpenDescriptor> open;
  std::vector<LegacyFile> files;
  std::vector<Ino> pages;  // files of which the kernel may have pages
  std::vector<Effect> effects;
  std::vector<LegacyLock> locks;  // by file
  std::vector<LegacyLock> releases;  // unlocks and downgrades that were sent to a lock master
  std::vector<LockOwner> lock_owners;
  std::vector<cluster::JournaledLoan> loans;
  std::vector<Ino> lost;  // something of them, and nobody has heard so
  std::vector<Discarded> discarded;
  Time stale_names_until{};
};
Legacy legacy_of(const MemoryFile& file);

// Records for as long as there is no Filesystem that has its own of the same. Of the effects a
// successor learns only that they are not to be had again, and of the files only their numbers.
std::vector<Kept> keep(MemoryFile* file, const Legacy& legacy);

MemoryFile::Record record_of(const LegacyFile& file);  // without its segments
MemoryFile::Record record_of(const LegacySegment& segment);
MemoryFile::Record record_of(const OpenDescriptor& open);
MemoryFile::Record record_of(const Effect& effect);
MemoryFile::Record record_of(const LegacyLock& lock);
MemoryFile::Record release_record_of(const LegacyLock& release);
MemoryFile::Record record_of(const cluster::JournaledLoan& loan);  // in the table of locks
MemoryFile::Record record_of(const LockOwner& owner);

}  // namespace etcfs::fs
