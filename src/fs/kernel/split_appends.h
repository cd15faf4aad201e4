// SplitAppends keeps a file's lock between the two WRITE requests of one append.
//
// The kernel splits a write through the page cache after a partly written page that it has not
// cached. It splits a direct write whose buffer spans more pages than a request has, as an
// unaligned MiB does. It does not say that more follows. Another node's append could land between
// the parts.
#pragma once

#include <unistd.h>

#include <cstdint>
#include <map>
#include <memory>

#include "fs/cache/metadata_cache.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class SplitAppends {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    MetadataCache& cache;
  };
  explicit SplitAppends(const Deps& deps) : d_(deps) {}

  static bool may_be_first_part(std::uint64_t offset, std::size_t size, bool direct) {
    static const auto page = static_cast<std::size_t>(::getpagesize());
    if (direct) return size > kMiB - page && size < kMiB;
    return offset % kBlockBytes != 0 && (offset + size) % kBlockBytes == 0;
  }
  // Records an append, at the kernel's offset. The caller pins the file.
  void appended(const InodeRef& file, std::uint64_t offset, std::size_t size, bool direct) {
    // A series of such appends must not keep the lock for ever.
    const bool continued = direct && expects_more(file->ino);
    end(file->ino);
    if (continued || !may_be_first_part(offset, size, direct)) return;
    const auto ended = open_[file->ino] = std::make_shared<rt::Future<bool>>();
    d_.lifecycle.spawn([this, ended, ino = file->ino, pin = std::make_shared<Pin>(d_.cache, file)] {
      ended->wait_until(rt::now() + kLongestGap);
      if (const auto it = open_.find(ino); it != open_.end() && it->second == ended)
        open_.erase(it);
    });
  }
  // True if the file is pinned for a second part, which must not wait for a lock release.
  bool expects_more(Ino ino) const { return open_.contains(ino); }
  // No second part follows: the kernel sends FSYNC and the last RELEASE only between write calls.
  void end(Ino ino) {
    if (const auto entry = open_.extract(ino)) entry.mapped()->set(true);
  }

 private:
  // An append that merely ends at a page boundary can delay another node this long.
  static constexpr Nanos kLongestGap = std::chrono::seconds(1);

  const Deps d_;
  std::map<Ino, std::shared_ptr<rt::Future<bool>>> open_;
};

}  // namespace etcfs::fs
