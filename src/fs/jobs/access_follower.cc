#include "fs/jobs/access_follower.h"

namespace etcfs::fs {
namespace {

using AccessState = VolumeAccess::State;

constexpr Nanos kChangePollInterval = 2ms;

}  // namespace

bool AccessFollower::is_awaited(const StoredJob& job) {
  return (job.kind == JobKind::kChange && (job.record.volume || job.record.guards_opens)) ||
         (job.kind == JobKind::kLoad && job.record.read_only) ||
         (job.kind == JobKind::kReclaim && job.record.replaced);
}

// Every later change of a record has a job, which waits for this node.
Result<void> AccessFollower::load_read_only() {
  const auto take = [this](const meta::KeyValue& stored) -> Result<void> {
    const auto key = d_.catalog.keys().parse(stored.key);
    const auto record = meta::decode_volume(stored.value);
    if (!key || !record || !record->read_only) return {};
    // While the job exists, the kernel may have stores that preceded it.
    const bool closing = std::ranges::any_of(d_.board.jobs(), [&](const StoredJob& job) {
      return job.kind == JobKind::kChange && job.number == key->volume && job.record.volume;
    });
    d_.access.set(key->volume, closing ? AccessState::kClosing : AccessState::kReadOnly);
    return {};
  };
  for (;;) {
    const Result<void> scanned = d_.catalog.scan(d_.catalog.tree_keys().all("volume"), {}, take);
    if (scanned || scanned.error() != Reason::kCompacted) return scanned;
  }
}

Result<void> AccessFollower::start() {
  ETCFS_CHECK(load_read_only());
  ETCFS_CHECK(admit(d_.board.jobs()));
  d_.lifecycle.spawn([this] { run(); });
  return {};
}

Result<void> AccessFollower::admit(const std::vector<StoredJob>& jobs) {
  for (const StoredJob& job : jobs) {
    const VolumeId id = job.number;
    if (job.modified <= applied_ || (job.kind == JobKind::kChange && !job.record.volume)) continue;
    if (!is_awaited(job)) {
      if (job.kind == JobKind::kReclaim) d_.access.set(id, AccessState::kWritable);  // forgets it
    } else if (job.kind == JobKind::kReclaim) {
      // From here on this node adds no family to the volume.
      d_.access.add_replaced(id, {});
      ETCFS_CHECK(d_.stream.sync());
      const auto families = d_.catalog.families(id);
      if (families) d_.access.add_replaced(id, *families);
      ETCFS_CHECK(d_.reader.may_wait());
    } else if (job.kind == JobKind::kLoad) {
      d_.access.set(id, AccessState::kReadOnly);
    } else if (!job.record.read_only) {
      d_.access.set(id, AccessState::kWritable);
    } else if (d_.access.state(id) == AccessState::kWritable) {
      d_.access.set(id, AccessState::kClosing);
    }
  }
  return d_.guard.follow(jobs);
}

Result<void> AccessFollower::await_changes(VolumeId volume) const {
  while (d_.space.restoring() || d_.access.is_changing(volume)) {
    ETCFS_CHECK(d_.reader.may_wait());
    rt::sleep_for(kChangePollInterval);
  }
  return {};
}

Result<void> AccessFollower::close(VolumeId volume) {
  ETCFS_CHECK(await_changes(volume));
  d_.kernel.write_back_mappings();
  d_.access.set(volume, AccessState::kReadOnly);
  ETCFS_CHECK(await_changes(volume));
  // Data that the device refuses stays dirty and readable. A snapshot waits for it by itself.
  (void)d_.io.sync_all(volume);
  return {};
}

void AccessFollower::run() {
  while (d_.reader.may_wait()) {
    const std::vector<StoredJob> jobs = d_.board.jobs();
    const Revision seen = d_.board.revision();
    if (!admit(jobs) || !d_.guard.decide()) return;
    bool replaced = false;
    for (const StoredJob& job : jobs) {
      if (job.modified <= applied_ || !is_awaited(job)) continue;
      replaced = replaced || job.kind == JobKind::kReclaim;
      if (d_.access.state(job.number) == AccessState::kClosing && !close(job.number)) return;
    }
    if (replaced)
      d_.kernel.invalidate_families([this](Family f) { return !d_.access.may_use(Ino(f, 0)); });
    applied_ = seen;
    if (std::ranges::any_of(jobs, is_awaited)) d_.lifecycle.wake_workers();
    d_.lifecycle.wait_for_work([&] { return d_.board.revision() != seen; });
  }
}

}  // namespace etcfs::fs
