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
  void note_unknown(Ino ino) {
    if (KernelSize* info = d_.opens.kernel_size(ino)) info->set_unknown();
  }
  // The file's lock is released, so other nodes can resize it from now on.
  void note_unlocked(const InodeState& file) {
    if (KernelSize* info = d_.opens.kernel_size(file.ino))
      info->size_ = is_current(file.ino) ? file.size() : KernelSize::kUnknown;
  }

  // The same for a file without a lock, and the reply to a forwarded request that was sent at
  // `asked_at`. The kernel's questions meanwhile get being_taught().
  bool refresh(const Attr& attributes, Time asked_at);
  Result<AttrReply> being_taught(Ino ino) const;
  // The file was opened without a lock. `size` is the kernel's, if that is known.
  void note_opened(Ino ino, std::optional<std::uint64_t> size);
  // Without a lock: the kernel may take this size from a reply, or grows its own to `end`.
  void note_told(Ino ino, std::uint64_t size);
  void note_grown(Ino ino, std::uint64_t end);

 private:
  static constexpr Nanos kTimeout = 50ms, kRetryDelay = 500ms;

  const Deps d_;
  rt::Condition refreshed_;
  std::map<Ino, Attr> taught_;
};

}  // namespace etcfs::fs
