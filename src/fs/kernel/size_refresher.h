// SizeRefresher: updates the kernel's cached size of an open file that another node may have
// resized. Without that, concurrent replies can leave the kernel with the old size, or with one
// that the file never had.
#pragma once

#include <map>
#include <optional>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class SizeRefresher {
 public:
  struct Deps {
    KernelCache& kernel;
    MetadataCache& cache;
    OpenFileTable& opens;
  };
  explicit SizeRefresher(const Deps& deps) : d_(deps) {}

  bool is_current(Ino ino) const;
  // Precedes any reply that reports the size or the end of the file. The node holds the file's
  // lock. May block. Returns false if the kernel's size may still be wrong.
  bool refresh(const InodeRef& inode);
  void note_unknown(Ino ino, std::uint64_t at_least = 0) {
    doubt(ino, at_least);
    if (KernelSize* info = d_.opens.kernel_size(ino)) info->set_unknown();
  }
  // The file's lock is released, so other nodes can resize it from now on.
  void note_unlocked(const InodeState& file) {
    doubt(file.ino, file.size());
    if (KernelSize* info = d_.opens.kernel_size(file.ino))
      info->size_ = is_current(file.ino) ? file.size() : KernelSize::kUnknown;
  }

  // The same for a file without a lock, and the reply to a forwarded request that was sent at
  // `asked_at`. The kernel's questions meanwhile get being_taught().
  bool refresh(const Attr& attributes, Time asked_at);
  bool has_at_least(Ino ino, std::uint64_t size) const {
    const KernelSize* info = d_.opens.kernel_size(ino);
    return !info ||
           (!info->refreshing_ && info->size_ < KernelSize::kUnknown && info->size_ >= size);
  }
  Result<AttrReply> being_taught(Ino ino) const;
  // The file was opened without a lock. `size` is the kernel's, if that is known.
  void note_opened(Ino ino, std::optional<std::uint64_t> size);
  // Without a lock: the kernel may take this size from a reply, or grows its own to `end`.
  void note_told(Ino ino, std::uint64_t size);
  void note_grown(Ino ino, std::uint64_t end);

  // A write call takes the kernel's size before it sends its request, so the next one may still use
  // a size that has been refreshed since.
  bool may_be_stale(Ino ino) const { return lowest(ino) != kNoStaleSize; }
  bool may_have_been(Ino ino, std::uint64_t stale_size) const { return stale_size >= lowest(ino); }
  void note_write(Ino ino, std::uint64_t end);  // it has succeeded; `end` is by the kernel's offset
  void doubt_first_write(Ino ino) { doubt(ino, 0); }  // of a new descriptor
  void note_closed(Ino ino) { lowest_.erase(ino); }

 private:
  static constexpr std::uint64_t kNoStaleSize = UINT64_MAX;

  // No stale size that the kernel has had since the last write is smaller.
  std::uint64_t lowest(Ino ino) const;
  void doubt(Ino ino, std::uint64_t size);  // precedes each change of a KernelSize

  static constexpr Nanos kTimeout = 50ms, kRetryDelay = 500ms;

  const Deps d_;
  rt::Condition refreshed_;
  std::map<Ino, Attr> taught_;
  std::map<Ino, std::uint64_t> lowest_;  // of open files
};

}  // namespace etcfs::fs
