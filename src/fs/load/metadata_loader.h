// MetadataLoader: fills the MetadataCache from lock grants and from etcd, and empties it at
// releases.
//
// A result is discarded if the family's generation changed during the read, because the lock may
// have been released. Cached state, including known deletions, always wins: etcd can lag behind
// this node's commit stream.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <set>
#include <string>

#include "block/space.h"
#include "cluster/lock_service.h"
#include "cluster/sharing/sharing.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/kernel/coherence.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/retained_directories.h"
#include "fs/open/open_references.h"
#include "fs/store/family_contents.h"
#include "fs/store/record_reader.h"
#include "meta/paged_range.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class MetadataLoader {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::Keys& keys;
    cluster::LockService& locks;
    block::Space& space;
    const RecordReader& reader;
    RemovedInodes& removed;
    cluster::Sharing& sharing;
    MetadataCache& cache;
    Damage& damage;
    OpenReferences& open_refs;
    RetainedDirectories& retained;
    DirectoryPrefetcher& prefetcher;
    std::int64_t load_page;
    unsigned max_single_loads;
  };
  explicit MetadataLoader(const Deps& deps) : d_(deps) {}

  void on_granted(Family f, const LockModes& before, const LockModes& now, cluster::GrantData data);
  // Forgets what the release has ended, and destroys `fam` if that is all.
  void unload(FamilyState& fam, const LockRelease& release);
  bool is_large(const FamilyState& fam) const { return d_.retained.is_large(fam); }
  // These block. Success does not guarantee that anything was cached, so the caller checks again.
  Result<void> load_entry(Ino directory, const std::string& name);
  Result<void> load_inode(Ino ino);
  // All entries, and the locked inodes unless they are many. If `small_only`, the load ends as soon
  // as the directory turns out to be paged.
  Result<void> load_complete(Family f, bool small_only);
  Result<void> load_page(Family f, const std::string& from);  // the next entries that are not known
  bool is_loading(Family f) const { return loading_.contains(f); }

 private:
  class BulkLoad;
  using RecordSink = std::function<void(FamilyState&, const meta::KeyValue&)>;

  void cache_inode(FamilyState& fam, Ino ino, meta::Inode rec);
  // `began` is a next_generation() from before the read.
  void take_inode(FamilyState& fam, const meta::KeyValue& kv, std::uint64_t began);
  void take_entry(FamilyState& fam, const meta::KeyValue& kv);
  // Caches the inodes of a grant that earlier locks did not cover.
  void decode_inodes(FamilyState& fam, const LockModes& before, const LockModes& now,
                     const FamilyContents& contents);
  void take_directory(FamilyState& fam, FamilyContents& contents);
  // Passes each record under the prefix to `take`. False if that part's generation changed first,
  // or if there are more than `most` records.
  template <class Part>
  Result<bool> scan(Family f, Part FamilyState::*part, const std::string& prefix, std::size_t most,
                    const RecordSink& take);
  Result<void> load_names(Family f, bool small_only);
  meta::PagedRange pages_from(const std::string& prefix, const std::string& name) const;
  Result<void> restore_entries(Family f);

  const Deps d_;
  std::set<Family> loading_;
  std::deque<meta::PagedRange> recent_pages_;  // the latest first
  rt::Condition loaded_;
};

}  // namespace etcfs::fs
