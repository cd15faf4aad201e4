// ReplyInvalidator: revokes the entries and attributes that replies have allowed the kernel to
// cache.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "fs/cache/kernel_cache.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/found_names.h"
#include "fs/kernel/stale_names.h"
#include "fs/kernel/unconfirmed_replies.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {

class ReplyInvalidator {
 public:
  struct Deps {
    const cluster::LockService& locks;
    KernelCache& kernel;
    FoundNames& found_names;
    StaleNames& stale_names;
    UnconfirmedReplies& unconfirmed;
    Lifecycle& lifecycle;
    MetadataCache& cache;
  };
  explicit ReplyInvalidator(const Deps& deps) : d_(deps) {}

  // Blocks until the kernel resolves no name of the directory from its cache, or until the
  // directory is in StaleNames. The caller must invalidate its attributes once during the release.
  void expire_names(FamilyState& fam);
  // The same, and also invalidates the directory's attributes and listing.
  void invalidate_directory(FamilyState& fam);
  // Both block until the kernel has processed the family's recent replies with cacheable
  // attributes. An earlier invalidation would find nothing, and the attributes would be cached
  // after it.
  void wait_for_attributes(const FamilyState& fam) { d_.unconfirmed.wait(fam.attrs_given); }
  static void wait_for_creates(FamilyState& fam);
  // If the process stalled between choosing a timeout and sending the reply, the timeout may
  // outlast the lease. Such a reply is revoked in the background.
  void reply_sent(RequestContext& request);

 private:
  // False if the names have timed out instead, or may still be cached.
  bool expire_or_defer(Family directory, std::vector<std::string> names, Time timeout);
  void revoke_late_reply(Time since, std::span<const Ino> inodes);

  const Deps d_;
};

}  // namespace etcfs::fs
