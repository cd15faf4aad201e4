#include "fs/file/space_admission.h"

#include <algorithm>
#include <mutex>

#include "base/log.h"
#include "rt/cancel.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

// A demand of this size is checked against the free space first, so that a hopeless one does not
// claim every arena.
constexpr std::uint64_t kLargeBlocks = 64 * kMiB / kBlockBytes;
// A writer gives up on free blocks that their owner does not release only after both limits. Time
// alone would turn an etcd outage into ENOSPC.
constexpr unsigned kMinAttempts = 12;
constexpr Nanos kMinWait = 15s;
constexpr Nanos kSpacePollInterval = 2ms;
constexpr Nanos kReturnPollInterval = 500ms;
constexpr Nanos kMaxBackoff = 200ms;

bool no_space(const Result<void>& result) { return !result && result.error() == Reason::kNoSpace; }

class Enqueued {
 public:
  Enqueued(SpaceAdmission::Writers& list, const InodeRef& inode)
      : list_(list), place_(list.insert(list.end(), inode)) {}
  ~Enqueued() { list_.erase(place_); }
  Enqueued(const Enqueued&) = delete;
  Enqueued& operator=(const Enqueued&) = delete;

 private:
  SpaceAdmission::Writers& list_;
  SpaceAdmission::Writers::iterator place_;
};

}  // namespace

// The snapshot withholds freed blocks. The end of it may also lower the caller's demand.
Result<void> SpaceAdmission::reserve(const InodeRef& inode, SpaceDemand demand) {
  const auto snapshot_under_way = [this] {
    return space_.in_place() != block::Space::InPlace::kAllowed;
  };
  const Time until = rt::now() + kMinWait;
  const VolumeId volume = inode->rec().volume;
  const auto closing = [&] { return !host_.may_change(volume); };
  const bool kept = demand.frees_nothing;
  for (unsigned attempt = 1;; ++attempt) {
    const bool before = snapshot_under_way();
    demand.frees_nothing = kept || before;
    const Result<void> reserved = try_reserve(inode, demand);
    if (!no_space(reserved)) return reserved;
    if ((!before && !snapshot_under_way()) ||
        (attempt >= kMinAttempts && (closing() || rt::now() >= until)))
      return closing() ? host_.may_change(volume) : reserved;
    ETCFS_TRY(const bool ended, space_.end_snapshot(demand.growth, closing));
    if (!ended) return reserved;
    rt::sleep_for(kSpacePollInterval);
  }
}

// A node admits growth only while its own arenas also hold the whole reserve. The reserve therefore
// survives any number of nodes that grow files at once, without a shared counter.
Result<void> SpaceAdmission::try_reserve(const InodeRef& inode, SpaceDemand demand) {
  rt::assert_in_fiber();
  const std::uint64_t growth = demand.frees_nothing ? demand.blocks : demand.growth;
  const bool grows = growth > 0;
  const std::uint64_t required =
      std::max(demand.blocks, grows ? growth + space_.overwrite_reserve() : 0);
  const std::uint64_t headroom = required - demand.blocks;
  if (demand.blocks >= kLargeBlocks)
    ETCFS_CHECK(fail_if_full(inode->ino, required, demand.patience));
  if (waiting_.empty() && !space_.handing_over()) {
    const Result<void> reserved = space_.reserve_without_asking(demand.blocks, headroom);
    if (!no_space(reserved)) return reserved;
  }
  // Growth that must fail neither delays overwrites nor takes the reserve from the node using it.
  if (grows) ETCFS_CHECK(fail_if_full(inode->ino, required, demand.patience));
  ETCFS_CHECK(reserve_in_turn(inode, required, !grows, demand.patience));
  space_.unreserve(headroom);
  return {};
}

Result<void> SpaceAdmission::fail_if_full(Ino file, std::uint64_t blocks,
                                          SpaceDemand::Patience patience) {
  using enum SpaceDemand::Patience;
  ETCFS_TRY(const bool enough, space_.cluster_has_free(blocks));
  if (enough) return {};
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  ETCFS_CHECK(space_.commit_pending_frees());
  for (;; rt::sleep_for(kReturnPollInterval)) {
    const bool returning = space_.arenas_returning();
    ETCFS_TRY(const bool enough_now, space_.cluster_has_free(blocks));
    if (enough_now) return {};
    if (!returning || patience == kNone) return Reason::kNoSpace;
    if (patience == kUnlimited) continue;
    if (rt::cancelled()) return Reason::kInterrupted;
    if (host_.release_awaits_pins(file)) return Reason::kNoSpace;
  }
}

// Later writers queue behind this one, so they cannot use up what it has collected.
Result<void> SpaceAdmission::reserve_in_turn(const InodeRef& inode, std::uint64_t blocks,
                                             bool flush_first, SpaceDemand::Patience patience) {
  const rt::WaitScope wait_scope(rt::WaitCause::kSpace);
  const Enqueued enqueued(waiting_, inode);
  const std::lock_guard turn(turn_);
  const Time until = rt::now() + kMinWait;
  for (unsigned attempt = 0; attempt < kMinAttempts || rt::now() < until; ++attempt) {
    const bool blocked = space_.handing_over() || space_.unreserved_blocks() < blocks;
    if (blocked && (flush_first || attempt > 0)) ETCFS_CHECK(flush_(waiting_));
    wait_for_handover();
    const Result<void> reserved = space_.reserve(blocks);
    if (!no_space(reserved)) return reserved;
    ETCFS_CHECK(fail_if_full(inode->ino, blocks, patience));
    rt::sleep_for(std::min<Nanos>(kMaxBackoff, kSpacePollInterval * attempt * attempt));
  }
  ETCFS_LOG_WARN(
      "a write fails with ENOSPC: the node that owns the free blocks did not release them",
      log::field("ino", inode->ino.v), log::field("blocks", blocks));
  return Reason::kNoSpace;
}

void SpaceAdmission::wait_for_handover() {
  while (space_.handing_over()) rt::sleep_for(kSpacePollInterval);
}

}  // namespace etcfs::fs
