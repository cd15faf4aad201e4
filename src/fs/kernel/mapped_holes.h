// MappedHoles makes sure that a store through a mapping has room when it is written back.
//
// The kernel sends no request for a store (fuse_page_mkwrite), but the page of a hole first arrives
// by READ. While the file has an O_RDWR descriptor, such a page is therefore cached only with a
// reservation. Without room, and whenever a writer needs the room, the pages are invalidated.
// Members block only if they say so.
#pragma once

#include <cstdint>
#include <map>
#include <set>

#include "fs/file/file_io.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

struct Holes;

class MappedHoles {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    KernelCache& kernel;
    FileIo& io;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    const OpenFileTable& opens;
    PageInvalidator& pages;
    const KernelCopies& copies;
  };
  explicit MappedHoles(const Deps& deps);

  // Directly before the reply to a READ of these bytes. False if it must wait for room. With
  // `without_room`, the room is sought afterwards.
  bool admit(const InodeRef& file, std::uint64_t from, std::uint64_t to, bool without_room);
  // For the next admit() of this thread's page fault. Fails only if there is no room. Blocks.
  Result<void> reserve(const InodeRef& file, std::uint64_t from, std::uint64_t to,
                       std::int32_t thread);
  void note_written_back(const InodeRef& file) { refill(file); }

  // The kernel may have holes that were read without a reservation.
  void note_mappable(Ino file);
  void note_inherited(Ino file);
  void await_room(Ino file);  // blocks until those holes have room, or are gone

  bool are_cached(Ino file) const;
  bool evict(Ino file);   // true if that may have made room; blocks
  void forget(Ino file);  // its pages are gone, or cannot be mapped writable
  void stop();

 private:
  struct Refusal {
    Ino file;
    Reason reason = Reason::kNoSpace;
    unsigned in_a_row = 0;
    Time expires{};
  };

  bool is_running() const { return !stopped_ && !d_.stream.fenced(); }
  void add(const InodeRef& file, const Holes& holes);
  Result<void> reserve_pinned(const InodeRef& file, std::uint64_t more);
  void refill(const InodeRef& file);
  void start_eviction(Ino file);

  const Deps d_;
  std::set<Ino> refilling_, evicting_;
  std::map<std::int32_t, Refusal> refusals_;  // by thread
  rt::Condition evicted_;
  bool stopped_ = false;
};

}  // namespace etcfs::fs
