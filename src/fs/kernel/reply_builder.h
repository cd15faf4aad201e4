// ReplyBuilder: builds the attributes and entries of replies, and chooses their cache timeouts. No
// member blocks.
#pragma once

#include <string_view>

#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "cluster/sharing/sharing.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/cached_replies.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/stale_names.h"

namespace etcfs::fs {

class ReplyBuilder {
 public:
  struct Deps {
    const cluster::Membership& membership;
    cluster::LockService& locks;
    const KernelCache& kernel;
    const StaleNames& stale_names;
    CachedReplies& cached;
    const cluster::Sharing& sharing;
    FileIo& io;
    MetadataCache& cache;
    Nanos max_name_timeout;
  };
  explicit ReplyBuilder(const Deps& deps) : d_(deps) {}

  // An inode that is gone gets no timeout.
  AttrReply reply_of(InodeState& inode);
  // If the kernel discards a GETATTR reply that an invalidation overtakes, the reply can be cached
  // even though other nodes use the family.
  AttrReply getattr_reply(InodeState& inode);
  // Without an inode, the reply has only the number and the type.
  Entry entry_of(FamilyState& parent, const DirEntry& entry, const InodeRef& inode);
  Entry negative(FamilyState& parent, std::string_view name);
  // Lets the kernel cache the attributes of a new file, even under contention. A lock release then
  // waits for a request through the handle.
  void cache_created(Entry& entry, InodeState& inode, Handle handle);

 private:
  static void note_cached(InodeState& inode);
  AttrReply reply_of(InodeState& inode, Nanos timeout);
  Nanos attr_timeout(const FamilyState& fam) const;
  // For a reply that no invalidation can overtake unnoticed.
  Nanos revocable_timeout(const FamilyState& fam) const;
  Nanos name_timeout(const FamilyState& fam) const;

  const Deps d_;
};

}  // namespace etcfs::fs
