// CachedReplies: records the names and attributes that replies allow the kernel to cache for a
// time, and revokes them.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/found_names.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/stale_names.h"
#include "fs/kernel/unconfirmed_replies.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {

// The kernel starts a timeout when it processes the reply. Timeouts leave this much room for that.
inline constexpr Nanos kReplySlack = 100ms;

class CachedReplies {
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
  explicit CachedReplies(const Deps& deps) : d_(deps) {}

  // The reply in preparation has a timeout. None of these blocks.
  void note_attributes(FamilyState& fam);
  void note_name(FamilyState& dir, const DirEntry& entry, Nanos timeout);
  void note_absent(FamilyState& dir, std::string_view name, Nanos timeout);
  // A request through the handle proves that the kernel has processed the reply to its CREATE.
  static void note_created(FamilyState& fam, Handle handle);
  static void confirm_created(FamilyState& fam, Handle handle);
  // A rename makes the kernel move its entry, with what is left of the timeout.
  static void note_moved(FamilyState& dir, std::string_view name, const DirEntry& source);
  // The entry was removed without a request of the kernel, so a release must expire it too.
  static void note_removed(FamilyState& dir, std::string_view name);
  static Time names_until(const FamilyState& dir) { return dir.kernel.replies.names_until_; }
  static void forget_names(FamilyState& dir) {
    dir.kernel.replies.negatives_.clear();
    dir.kernel.replies.names_.clear();
  }

  // Blocks until the kernel resolves no name of the directory from its cache, or until the
  // directory is in StaleNames. The caller must invalidate its attributes once during the release.
  void expire_names(FamilyState& fam);
  // For a RENAME, whose caller has the kernel's locks on its directories. Lists them in
  // StaleNames until its two names have expired after it. Returns until when that covers a name.
  // Blocks briefly.
  Time expire_after_rename(Place from, Place to);
  // Both block until the kernel has processed the family's recent replies with cacheable
  // attributes. An earlier invalidation would find nothing, and the attributes would be cached
  // after it.
  void wait_for_attributes(const FamilyState& fam) {
    d_.unconfirmed.wait(fam.kernel.replies.attributes_given_);
  }
  static void wait_for_creates(FamilyState& fam);
  // If the process stalled between choosing a timeout and sending the reply, the timeout may
  // outlast the lease. Such a reply is revoked in the background.
  void reply_sent(RequestContext& request);

 private:
  static void mark(ReplyMarks& marks, const DirEntry& entry, Time until);
  Time note_timeout(ReplyMarks& marks, Nanos timeout);  // returns its end
  bool expire(Family directory, std::vector<std::string> names, Time timeout);
  // False if the names have timed out instead, or may still be cached.
  bool expire_or_defer(Family directory, std::vector<std::string> names, Time timeout);
  void revoke_late_reply(Time since, std::span<const Ino> inodes);

  const Deps d_;
};

}  // namespace etcfs::fs
