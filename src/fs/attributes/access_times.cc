#include "fs/attributes/access_times.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/features.h"
#include "rt/pacer.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kRelatimeSeconds = 86'400;  // as in Linux
constexpr std::size_t kMaxNotedReads = 100'000;
constexpr Nanos kAtimeRetry = 1s, kMaxAtimeDelay = 600s;

}  // namespace

void AccessTimes::note(Ino ino, int open_flags, bool opens) {
  if ((open_flags & O_ACCMODE) == O_WRONLY || (open_flags & O_NOATIME)) return;
  // A fenced node of release 0.3 would take a new access time for a conflict, and discard its data.
  if ((d_.space.features() & meta::kFeaturesAfter03) == 0) {
    if (!std::exchange(upgrade_logged_, true))
      ETCFS_LOG_WARN("the option relatime has no effect until you run etcfsctl upgrade");
    return;
  }
  const WallTime now = wall_now();
  const InodeRef file = d_.cache.find_file(ino);  // null if another node has served the request
  if (file && !is_due(*file, now)) return;
  // Alternating writes and reads must not cost a step each.
  if (file && !opens && file->rec().atime.sec == now.sec) return;
  if (noted_.size() + deferred_.size() >= kMaxNotedReads) {
    if (!std::exchange(overflow_logged_, true))
      ETCFS_LOG_WARN("files are read faster than their access times are stored; some are dropped");
    return;
  }
  Read& read = deferred_.contains(ino) ? deferred_[ino] : noted_[ino];
  read.at = now;
  read.ctime = file ? std::max(now, file->rec().ctime) : now;
  if (!noted_.empty() && !d_.lifecycle.closed() && !std::exchange(storing_, true))
    d_.lifecycle.spawn([this] { store_noted(); });
}

bool AccessTimes::is_due(const InodeState& file, WallTime read_at) const {
  const meta::Inode& rec = file.rec();
  if (rec.nlink == 0 || (rec.flags & permissions::kNoAtime)) return false;
  if (!d_.runner.access().may_change(rec.volume)) return false;
  return rec.atime <= std::max(rec.mtime, rec.ctime) ||
         rec.atime.sec <= read_at.sec - kRelatimeSeconds;
}

// Whether the update would take a lock away from nodes that are working with it, or the proof
// with which a fenced node gets its advisory locks back.
bool AccessTimes::would_disturb(Ino ino) const {
  const Family family = ino.family();
  return d_.cache.file_lock(ino) != LockMode::kExclusive &&
         (d_.locks.contended(family) || d_.router.is_served(family) ||
          d_.membership.awaits_rejoin(kMaxAtimeDelay));
}

void AccessTimes::store_noted() {
  constexpr std::size_t kUnitsPerUpdate = 16;
  rt::Pacer pacer;
  for (Ino last; !noted_.empty() && !d_.lifecycle.closed(); pacer.step(kUnitsPerUpdate)) {
    const auto next = noted_.upper_bound(last);  // in rounds, so that no file starves
    auto entry = noted_.extract(next == noted_.end() ? noted_.begin() : next);
    last = entry.key();
    if (would_disturb(last) && rt::now() < entry.mapped().first_noted + kMaxAtimeDelay) {
      deferred_.insert(std::move(entry));
      if (!std::exchange(retrying_, true)) d_.lifecycle.spawn([this] { retry_deferred(); });
    } else {
      (void)store(last, entry.mapped());  // the next read tries again
    }
  }
  storing_ = false;
}

void AccessTimes::retry_deferred() {
  if (!d_.lifecycle.sleep_for(kAtimeRetry)) return;
  retrying_ = false;
  noted_.merge(std::exchange(deferred_, {}));
  if (!std::exchange(storing_, true)) store_noted();
}

Result<void> AccessTimes::store(Ino ino, const Read& read) {
  return d_.runner.run(Access::kRewrite, [&](Attempt& a) -> Result<void> {
    if (d_.limits.full() || d_.options.read_only()) return {};
    ETCFS_CHECK(a.may_use(ino));
    ETCFS_TRY(const InodeRef file, a.inode(ino, LockMode::kShared));
    if (file->rec().ctime > read.ctime || !is_due(*file, read.at)) return {};
    ETCFS_CHECK(a.inode(ino, LockMode::kExclusive));
    d_.writer.commit(*file, [&](meta::Inode& rec) { rec.atime = read.at; });
    d_.kernel.attributes_changed(ino);
    return {};
  });
}

}  // namespace etcfs::fs
