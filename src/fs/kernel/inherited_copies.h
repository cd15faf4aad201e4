// InheritedCopies: invalidates what a previous process of this epoch let the kernel cache. This
// process knows the files with pages, but not the entries and attributes. Invalidations block.
#pragma once

#include <algorithm>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/cached_replies.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class InheritedCopies {
 public:
  struct Deps {
    const meta::Keys& keys;
    KernelCache& kernel;
    InodeRetainer& retainer;
    const Lifecycle& lifecycle;
    const RecordReader& reader;
    MetadataCache& cache;
    const OpenFileTable& opens;
    PageInvalidator& pages;
    KernelCopies& copies;
    Nanos max_name_timeout;
    std::uint64_t generation;
    Nanos copies_last;
  };
  explicit InheritedCopies(const Deps& deps) : d_(deps) {}

  // The kernel may have any name of the previous process until then.
  Time names_until() const { return d_.generation == 0 ? Time{} : entries_expire_; }
  // Precedes each lock release. Entries must expire, which takes at most a second.
  void invalidate_family(Family f, bool files);
  void invalidate_pages(const std::vector<Ino>& files);

 private:
  static constexpr std::int64_t kMaxInvalidations = 4096;

  // False if the attributes must expire instead.
  bool invalidate_attributes(Family f);

  const Deps d_;
  const Time attributes_expire_ = rt::now() + d_.copies_last;
  const Time entries_expire_ =
      std::min(attributes_expire_, rt::now() + d_.max_name_timeout + kReplySlack);
};

inline void InheritedCopies::invalidate_family(Family f, bool files) {
  if (d_.generation == 0) return;
  if (entries_expire_ > rt::now() && !d_.lifecycle.closed()) rt::sleep_until(entries_expire_);
  if (!files) return;
  if (attributes_expire_ > rt::now() && !d_.lifecycle.closed() && !invalidate_attributes(f))
    rt::sleep_until(attributes_expire_);
  invalidate_pages(d_.copies.inherited(f));
}

inline void InheritedCopies::invalidate_pages(const std::vector<Ino>& files) {
  if (files.empty()) return;
  d_.pages.invalidate(files);
  for (Ino ino : files) d_.copies.forget_inherited(ino);
  // A lock release protects only the files that this process has loaded.
  std::vector<Ino> unloaded = files;
  std::erase_if(unloaded,
                [this](Ino ino) { return ino.is_directory() || d_.cache.find_file(ino); });
  d_.retainer.protect_unlocked(std::move(unloaded));
}

// Every inode that the previous process created is in etcd by now. A deleted one is visible only
// through an open handle.
inline bool InheritedCopies::invalidate_attributes(Family f) {
  const std::string all = d_.keys.family_inodes(f);
  const auto found = d_.reader.range(
      {.key = all, .end = meta::prefix_end(all), .limit = kMaxInvalidations, .keys_only = true});
  if (!found || std::ssize(found->kvs) == kMaxInvalidations) return false;
  std::vector<Ino> inodes;
  for (const meta::KeyValue& kv : found->kvs)
    if (const auto ino = d_.keys.parse_inode(kv.key)) inodes.push_back(*ino);
  for (const Ino ino : d_.opens.in_family(f)) inodes.push_back(ino);
  for (const Ino ino : inodes) d_.kernel.invalidate_attributes(ino);
  return true;
}

}  // namespace etcfs::fs
