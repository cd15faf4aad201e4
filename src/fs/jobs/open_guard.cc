#include "fs/jobs/open_guard.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

constexpr Nanos kGuardPollInterval = 5ms;
// The kernel sends RELEASE only after close(2) has returned, or after a loop device is detached.
constexpr Nanos kLateReleaseTime = 500ms;

}  // namespace

bool OpenGuard::Guard::covers(Family family) const {
  if (volume::contains(families, family)) return true;
  return state != State::kVolumeGone && family >= unknown_from &&
         !meta::in_snapshots(Ino(family, 0));
}

Result<OpenGuard::Guard> OpenGuard::read_guard(const StoredJob& job) const {
  ETCFS_CHECK(d_.stream.sync());
  Guard guard{.job = job.created};
  ETCFS_TRY(const auto counter, d_.catalog.get(d_.catalog.tree_keys().family_counter()));
  ETCFS_TRY(guard.unknown_from, meta::decode_family_counter(counter ? counter->value : ""));
  ETCFS_TRY(guard.families, d_.catalog.families(job.number));
  return guard;
}

Result<void> OpenGuard::follow(const std::vector<StoredJob>& jobs) {
  std::set<VolumeId> current;
  for (const StoredJob& job : jobs) {
    const auto known = guards_.find(job.number);
    if (job.kind == JobKind::kReclaim && known != guards_.end()) {
      known->second.state = Guard::State::kVolumeGone;
    } else if (job.kind != JobKind::kChange || !job.record.guards_opens) {
      continue;
    } else if (known == guards_.end() || known->second.job != job.created) {
      const Result<Guard> guard = read_guard(job);
      ETCFS_CHECK(d_.reader.may_wait());
      // A node that cannot tell which files are the volume's must not vouch for them.
      guards_[job.number] = guard.value_or({.job = job.created, .state = Guard::State::kRefused});
    }
    current.insert(job.number);
  }
  std::erase_if(guards_, [&](const auto& item) { return !current.contains(item.first); });
  return {};
}

bool OpenGuard::is_in_use(const Guard& guard) const {
  return std::ranges::any_of(opening_, [&](Family family) { return guard.covers(family); }) ||
         std::ranges::any_of(d_.opens.files(), [&](Ino file) {
           return guard.covers(file.family()) && d_.opens.open_by_user(file);
         });
}

Result<void> OpenGuard::decide() {
  for (Time limit = rt::now() + kLateReleaseTime;; rt::sleep_for(10 * kGuardPollInterval)) {
    ETCFS_CHECK(d_.reader.may_wait());
    bool decided = true;
    for (auto& [volume, guard] : guards_) {
      if (guard.state != Guard::State::kNew) continue;
      if (d_.space.restoring())  // the handles of the previous process may be missing yet
        limit = rt::now() + kLateReleaseTime;
      else if (!is_in_use(guard))
        guard.state = Guard::State::kUnused;
      else if (rt::now() >= limit)
        guard.state = Guard::State::kRefused;
      decided = decided && guard.state != Guard::State::kNew;
    }
    if (decided) return {};
  }
}

std::vector<Revision> OpenGuard::refusals() const {
  std::vector<Revision> jobs;
  for (const auto& [volume, guard] : guards_)
    if (guard.state == Guard::State::kRefused) jobs.push_back(guard.job);
  return jobs;
}

Result<void> OpenGuard::await_guards(Family family) const {
  for (;; rt::sleep_for(kGuardPollInterval)) {
    bool waits = false;
    for (const auto& [volume, guard] : guards_) {
      if (guard.state == Guard::State::kRefused || !guard.covers(family)) continue;
      if (guard.state == Guard::State::kVolumeGone) return Reason::kVolumeRemoved;
      waits = true;
    }
    if (!waits) return {};
    ETCFS_CHECK(d_.reader.may_wait());
  }
}

}  // namespace etcfs::fs
