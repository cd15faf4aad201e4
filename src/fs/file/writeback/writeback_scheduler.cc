#include "fs/file/writeback/writeback_scheduler.h"

#include <algorithm>

#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr unsigned kBackgroundFibers = 2;  // one writes while the other flushes
constexpr Nanos kExpediteTime = 20ms;
constexpr Nanos kBusyPollInterval = 10ms;
constexpr Nanos kStallTimeout = 50ms;     // then a throttled writer runs a round itself
constexpr int kMaxReleasePolls = 10'000;  // of 1 ms each

bool can_start(const FileData& data) { return data.errors.may_retry() && !data.turns.writing(); }

}  // namespace

void WritebackScheduler::start(rt::Group& fibers) {
  for (unsigned i = 0; i < kBackgroundFibers; ++i) fibers.spawn([this] { background(); });
}

void WritebackScheduler::stop() {
  stopped_ = true;
  d_.work.notify_all();
}

void WritebackScheduler::expedite(const InodeRef& inode) {
  FileData* data = inode->data.get();
  if (!data || data->expedite.queued() || data->turns.writing()) return;
  data->expedite.queued_ = true;
  expedited_.push_back(inode);
  d_.work.notify_one();
}

void WritebackScheduler::expedite_all() {
  expedite_until_ = rt::now() + kExpediteTime;
  if (!d_.buffer.dirty_files().empty()) d_.work.notify_all();
}

void WritebackScheduler::background() {
  const auto& dirty = d_.buffer.dirty_files();
  while (!stopped_) {
    if (d_.stream.fenced()) {
      d_.work.wait_until(rt::now() + 1s);
      continue;
    }
    const Time soon = rt::now() + kBusyPollInterval;
    Jobs jobs = pin_expedited();
    const bool data_only = !jobs.empty();  // their timestamps can wait until they expire
    if (jobs.empty()) jobs = pin_oldest(under_pressure() ? Age::kAny : Age::kExpired);
    if (!jobs.empty()) {
      if (!dirty.empty()) d_.work.notify_one();
      run_and_unpin(std::move(jobs), data_only);
    } else if (dirty.empty()) {
      d_.work.wait([&] { return stopped_ || !dirty.empty(); });
    } else {  // every file is too young, in another round, or being released
      const Time due = dirty.front()->data->buffered.listed_since() + d_.max_dirty_age;
      d_.work.wait_until(under_pressure() ? soon : std::max(due, soon));
    }
  }
}

// --- Choosing files

WritebackScheduler::Jobs WritebackScheduler::pick_oldest(
    Age age, const std::function<bool(InodeState&)>& accept) {
  Jobs jobs;
  const WriteSetLimit limit = d_.writeback.round_limit();
  WriteSetLimit taken{0, 0};
  const Time now = rt::now();
  for (auto it = d_.buffer.dirty_files().begin(); it != d_.buffer.dirty_files().end();) {
    const InodeRef inode = *it++;
    if (age == Age::kExpired && inode->data->buffered.listed_since() + d_.max_dirty_age > now)
      break;
    if (inode->gone()) {
      d_.buffer.unlist(*inode);
    } else if (can_start(*inode->data) && accept(*inode)) {
      jobs.emplace_back(inode);
      taken.bytes += inode->data->buffered.dirty_blocks() * kBlockBytes;
      taken.segments += inode->data->buffered.dirty().size();
      if (taken.bytes >= limit.bytes || taken.segments >= limit.segments ||
          jobs.size() >= Writeback::kMaxRoundFiles)
        break;
    }
  }
  // Inode order puts the files of a directory next to each other on the device.
  std::sort(jobs.begin(), jobs.end(),
            [](const auto& a, const auto& b) { return a.inode->ino < b.inode->ino; });
  return jobs;
}

WritebackScheduler::Jobs WritebackScheduler::pin_oldest(Age age) {
  return pick_oldest(age, [this](InodeState& inode) { return d_.host.try_pin(inode); });
}

WritebackScheduler::Jobs WritebackScheduler::pin_expedited() {
  Jobs jobs;
  while (jobs.empty() && !expedited_.empty()) {
    const InodeRef inode = std::move(expedited_.front());
    expedited_.pop_front();
    const DataUse data(inode);  // frees the FileData if only this queue has kept it
    data->expedite.queued_ = false;
    if (data->buffered.listed() && !inode->gone() && can_start(*data) && d_.host.try_pin(*inode))
      jobs.emplace_back(inode);
  }
  return jobs;
}

void WritebackScheduler::run_and_unpin(Jobs jobs, bool data_only) {
  const struct Pinned {
    FileHost& host;
    const Jobs& jobs;
    ~Pinned() {
      for (const Writeback::Job& job : jobs) host.unpin(*job.inode);
    }
  } pinned{d_.host, jobs};
  if (!jobs.empty()) d_.writeback.write_some(jobs, data_only);
}

// --- Writers that wait

bool WritebackScheduler::is_being_released(InodeState& inode) const {
  if (!d_.host.try_pin(inode)) return true;
  d_.host.unpin(inode);
  return false;
}

// A lock release keeps background writeback out of its family, and waits for the family's writers.
// A writer that waits for writeback must therefore run it, under its own pin.
void WritebackScheduler::write_released_family(Family family) {
  Jobs jobs =
      pick_oldest(Age::kAny, [family](InodeState& inode) { return inode.ino.family() == family; });
  if (!jobs.empty()) d_.writeback.write_some(jobs, false);
}

Result<void> WritebackScheduler::wait_for_room(const InodeRef& inode, std::size_t bytes) {
  // Without a lease, only mapped pages are still written, and in-place writeback cannot make room.
  const auto may_write = [&] { return d_.buffer.has_room(bytes) || d_.host.lease_expired(); };
  while (!may_write()) {
    if (d_.stream.fenced()) return Reason::kFenced;
    ETCFS_CHECK(d_.writeback.health());
    const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
    d_.work.notify_all();
    if (d_.buffer.wait_for_progress(rt::now() + kStallTimeout, may_write)) continue;
    // Only etcd lacks room. A round could block beyond the lease, and keep a mapped page readable.
    if (d_.buffer.bytes() + bytes <= d_.buffer.limit_bytes()) {
      if (stopped_ || is_being_released(*inode)) return {};
      continue;
    }
    if (is_being_released(*inode)) {
      write_released_family(inode->ino.family());
    } else {
      run_and_unpin(pin_oldest(Age::kAny), false);
    }
  }
  return {};
}

// Commits dirty overwrites, which frees the blocks that they replace. The writers hold their files'
// locks and no write turn, so no round waits for them.
Result<void> WritebackScheduler::flush_for_space(const SpaceAdmission::Writers& writers) {
  const std::vector<InodeRef> files(writers.begin(), writers.end());
  run_and_unpin(pin_oldest(Age::kAny), false);
  for (const InodeRef& file : files)
    if (!file->gone() && is_being_released(*file)) write_released_family(file->ino.family());
  ETCFS_CHECK(d_.writeback.write_once(files.front()));
  d_.writeback.wait_for_rounds_before(d_.writeback.next_round());
  return d_.stream.sync();
}

// --- Sync

Result<void> WritebackScheduler::sync_all(std::optional<VolumeId> only) {
  const auto dirty = [&](bool failed) {
    std::vector<InodeRef> files;
    for (const InodeRef& inode : d_.buffer.dirty_files())
      if ((!only || inode->rec().volume == only) && (!failed || inode->data->errors.total() > 0))
        files.push_back(inode);
    return files;
  };
  const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
  Result<void> first;
  for (bool again = true; again;) {
    const std::uint64_t round = d_.writeback.next_round(), rewrites = d_.writeback.rewrites();
    first = sync_files(dirty(/*failed=*/false));
    d_.writeback.wait_for_rounds_before(round);
    again = d_.writeback.rewrites() != rewrites;
  }
  // The data of a failed round is dirty again, even if a later round of its file has succeeded.
  const Result<void> second = sync_files(dirty(/*failed=*/true));
  const bool retried = first || first.error() == Reason::kIo || first.error() == Reason::kNoSpace ||
                       first.error() == Reason::kDeviceFull;
  return retried ? second : first;
}

Result<void> WritebackScheduler::sync_files(const std::vector<InodeRef>& files) {
  struct Pinned {
    FileHost& host;
    std::vector<InodeRef> files;
    ~Pinned() {
      for (const InodeRef& inode : files) host.unpin(*inode);
    }
  };
  Result<void> result;
  std::vector<InodeRef> being_released;
  for (auto next = files.begin(); next != files.end();) {
    Pinned pinned{d_.host, {}};
    for (; next != files.end() && pinned.files.size() < Writeback::kMaxRoundFiles; ++next) {
      InodeState& inode = **next;
      if (!inode.gone() && needs_flush(inode))
        (d_.host.try_pin(inode) ? pinned.files : being_released).push_back(*next);
    }
    const Result<void> flushed = d_.writeback.flush_many(pinned.files);
    if (result) result = flushed;
  }
  for (const InodeRef& inode : being_released) ETCFS_CHECK(wait_until_clean(*inode));
  return result;
}

Result<void> WritebackScheduler::wait_until_clean(const InodeState& inode) const {
  for (int polls = 0; !inode.gone() && needs_flush(inode); ++polls) {
    if (d_.stream.fenced()) return Reason::kFenced;
    if (polls == kMaxReleasePolls) return Reason::kTimeout;
    rt::sleep_for(1ms);
  }
  return {};
}

}  // namespace etcfs::fs
