// Dropping the kernel's pages of files, around those that it keeps locked (design section 7, step
// 4).
//
// While a READ is unanswered its pages are locked, and while a WRITE is, its last page where that
// is overwritten in part and was not cached. An invalidation that meets such a page waits for the
// answer, and the answer may wait for the very lock that is being given up (a WRITE that needs X
// where we hold S). Locked pages cannot be read by anybody, so there is nothing to drop in them.
// A READ past the page cache locks none. The last page of that WRITE is locked *perhaps*: it is
// tried, for a moment. A request may also come while a pass is under way: then the pass begins
// again around it, and the invalidation that waits is left to itself; it ends with the answer.
#include <algorithm>
#include <utility>

#include "fs/core/core.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPatience = std::chrono::milliseconds(50);
// What is not locked after all is dropped within microseconds.
constexpr Nanos kForUnlocked = std::chrono::milliseconds(20);
constexpr Nanos kForTaught = std::chrono::milliseconds(50);
constexpr Nanos kNextLesson = std::chrono::milliseconds(500);

std::uint64_t page_of(std::uint64_t at) { return at & ~(kBlockBytes - 1); }

}  // namespace

namespace {

// Cut at each end of a range, without overlap, ascending; what one of them has surely locked is so.
void disjoin(std::vector<Core::LockedRange>& ranges) {
  std::vector<std::uint64_t> cuts;
  for (const auto& r : ranges) cuts.insert(cuts.end(), {r.begin, r.end});
  std::sort(cuts.begin(), cuts.end());
  cuts.erase(std::unique(cuts.begin(), cuts.end()), cuts.end());
  std::vector<Core::LockedRange> out;
  for (std::size_t i = 0; i + 1 < cuts.size(); i++) {
    Core::LockedRange piece{cuts[i], cuts[i + 1], true};
    bool covered = false;
    for (const auto& r : ranges)
      if (r.begin <= piece.begin && piece.end <= r.end) {
        covered = true;
        piece.perhaps = piece.perhaps && r.perhaps;
      }
    if (covered) out.push_back(piece);
  }
  ranges = std::move(out);
}

}  // namespace

// What the kernel has, or may have, locked of these files; ascending and disjoint.
Core::LockedPages Core::locked_pages(const std::vector<Ino>& inodes) const {
  LockedPages out;
  const auto among = [&](Ino ino) { return std::binary_search(inodes.begin(), inodes.end(), ino); };
  for (const auto& [ino, writes] : this->pending.all(PendingIo::kWrite)) {
    if (!among(ino)) continue;
    const bool changes = this->cache.file_lock(ino) == LockMode::kExclusive;
    for (const PendingRequest& w : writes) {
      // Pages of a mapping on their way here. With X it is answered soon, and must be before that
      // goes.
      if (w.writeback && changes) continue;
      const std::uint64_t last = page_of(w.end - 1);
      if (!w.direct && (w.end != last + kBlockBytes || w.begin > last))
        out[ino].push_back({last, last + kBlockBytes, true});
    }
  }
  for (const auto& [ino, reads] : this->pending.all(PendingIo::kRead)) {
    if (!among(ino)) continue;
    for (const PendingRequest& r : reads)
      if (!r.direct && !rt::cancelled(r.fiber))
        out[ino].push_back({page_of(r.begin), page_of(r.end + kBlockBytes - 1), false});
  }
  for (auto& [ino, ranges] : out) disjoin(ranges);
  return out;
}

// Starts to drop all of these files but what is locked. `tasks` counts what has not ended.
void Core::start_dropping(const std::vector<Ino>& inodes, const LockedPages& locked,
                          TaskSet& tasks) {
  std::vector<Ino> whole;
  for (Ino ino : inodes) {
    auto it = locked.find(ino);
    if (it == locked.end()) {
      whole.push_back(ino);
      continue;
    }
    const std::uint64_t end = start_dropping_gaps(ino, 0, it->second, tasks);
    tasks.start([this, ino, end] { d.kernel.invalidate(ino, end, 0); });
  }
  if (!whole.empty())
    tasks.start([this, whole = std::move(whole)] { d.kernel.invalidate_all(whole); });
}

// What lies between `first` and the last of these ranges, and not in them; answers where that ends.
std::uint64_t Core::start_dropping_gaps(Ino ino, std::uint64_t first,
                                        const std::vector<LockedRange>& around, TaskSet& tasks) {
  for (const LockedRange& r : around) {
    if (r.begin > first)
      tasks.start([this, ino, first, length = r.begin - first] {
        d.kernel.invalidate(ino, first, length);
      });
    first = std::max(first, r.end);
  }
  return first;
}

void Core::start_dropping_perhaps_locked(Ino ino, const std::vector<LockedRange>& ranges,
                                         TaskSet& tasks) {
  for (const LockedRange& r : ranges)
    if (r.perhaps)
      tasks.start([this, ino, r] { d.kernel.invalidate(ino, r.begin, r.end - r.begin); });
}

// True: all of them have ended; false: what they had to go around has changed meanwhile.
bool Core::wait_for_dropping(TaskSet& tasks, const std::function<bool()>& changed) {
  const rt::WaitScope wait_scope(rt::WaitCause::kKernel);
  while (!tasks.wait_for(kPatience))
    if (changed()) return tasks.done();
  return true;
}

// Blocks until no page of these files (ascending) is readable in the kernel but those of requests
// under way.
void Core::drop_pages(const std::vector<Ino>& inodes) {
  const InvalidationScope in_progress(this->pending, dropping);
  for (;;) {
    const LockedPages locked = locked_pages(inodes);
    TaskSet tasks(this->lifecycle, this->pending), perhaps(this->lifecycle, this->pending);
    start_dropping(inodes, locked, tasks);
    for (const auto& [ino, ranges] : locked) start_dropping_perhaps_locked(ino, ranges, perhaps);
    perhaps.wait_for(kForUnlocked);
    if (wait_for_dropping(tasks, [&] { return locked_pages(inodes) != locked; })) return;
  }
}

// Makes the kernel write back what mappings have stored so far, for a caller that holds no pin. One
// pass is enough. Only without a lease can the pass be stuck behind a READ, and must go around it.
void Core::launder_pages(const std::vector<Ino>& inodes) {
  TaskSet pass(this->lifecycle, this->pending);
  start_dropping(inodes, {}, pass);
  if (!wait_for_dropping(pass, [this] { return !this->lease.serving(); })) drop_pages(inodes);
}

// The pages that a WRITE hands to the kernel whole: readable there before the answer.
void Core::drop_full_pages(Ino ino, std::uint64_t offset, std::size_t size) {
  drop_range(ino, (offset + kBlockBytes - 1) & ~(kBlockBytes - 1), page_of(offset + size));
}

void Core::drop_pages_of(Ino ino, std::uint64_t offset, std::size_t size) {
  drop_range(ino, page_of(offset), page_of(offset + size + kBlockBytes - 1));
}

// Around those of READs under way: their pages are locked, so nobody reads them, and the READ may
// wait for the very WRITE that drops, or for the lock that its pin keeps. Such a READ is answered
// later, with the new bytes.
void Core::drop_range(Ino ino, std::uint64_t first, std::uint64_t last) {
  if (last <= first) return;
  const auto locked = [&] {
    std::vector<LockedRange> out;
    for (auto& [of, ranges] : locked_pages({ino}))
      for (LockedRange r : ranges) {
        r.begin = std::max(r.begin, first);
        r.end = std::min(r.end, last);
        if (r.begin < r.end) out.push_back(r);
      }
    return out;
  };
  for (;;) {
    const std::vector<LockedRange> around = locked();
    TaskSet tasks(this->lifecycle, this->pending), perhaps(this->lifecycle, this->pending);
    const std::uint64_t at = start_dropping_gaps(ino, first, around, tasks);
    if (at < last) tasks.start([this, ino, at, last] { d.kernel.invalidate(ino, at, last - at); });
    start_dropping_perhaps_locked(ino, around, perhaps);
    perhaps.wait_for(kForUnlocked);
    // A READ that came just now may have locked a page first, and waits for our caller.
    this->pending.wait([&] { return tasks.done() || locked() != around; });
    if (tasks.done()) return;
  }
}

// Before a file grows: what a mapping has stored behind its end, in its last page, must not show.
// The kernel writes such a page back only up to the end that it still knows. Nothing is stored into
// a page that it has not got whole: by a READ, or by a WRITE before the file was cut.
void Core::drop_last_page(InodeState& inode) {
  if (!std::exchange(inode.kernel_tail, false) || inode.size % kBlockBytes == 0) return;
  TaskSet tasks(this->lifecycle, this->pending);
  tasks.start([this, ino = inode.ino, page = page_of(inode.size)] {
    d.kernel.invalidate(ino, page, kBlockBytes);
  });
  // Not for ever: a READ of that page may wait for the lock that our caller keeps from its release.
  tasks.wait_for(kForUnlocked);
}

bool Core::is_size_taught(Ino ino) {
  const KernelSize* info = this->opens.kernel_size(ino);
  return !info || (!info->refreshing && info->size == KernelSize::kCurrent);
}

// Before anything is answered by which the kernel would end a read, or tell the size. Where another
// node has changed that, several readers here who are answered at once can leave the kernel with
// the old size, or with one that the file never had. The lock is here, and stays meanwhile. False:
// the kernel may have a wrong one.
bool Core::teach_size(const InodeRef& inode) {
  const Pin pin(this->cache, inode, Pin::For::kRead);
  const Ino ino = inode->ino;
  taught.wait([&] {
    const KernelSize* info = this->opens.kernel_size(ino);
    return !info || !info->refreshing;
  });
  if (is_size_taught(ino)) return true;
  KernelSize* info = this->opens.kernel_size(ino);
  if (info->size == inode->size) {
    info->size = KernelSize::kCurrent;
    return true;
  }
  if (rt::now() < info->retry_at) return false;
  info->refreshing = true;
  info->size = KernelSize::kCurrent;
  const bool known = d.kernel.teach_size(ino, inode->size, rt::now() + kForTaught);
  taught.notify_all();
  info = this->opens.kernel_size(ino);
  if (!info) return true;  // closed meanwhile
  info->refreshing = false;
  if (!known) {  // it learns none while a call here resizes the file
    info->size = KernelSize::kUnknown;
    info->retry_at = rt::now() + kNextLesson;
  }
  return is_size_taught(ino);
}

void Core::drop_file_pages(const Leaving& files) {
  std::vector<Ino> inodes;
  const auto drop = [&](const InodeRef& inode) {
    if (!inode->kernel_attrs && !inode->kernel_pages) return;
    inodes.push_back(inode->ino);
    inode->kernel_attrs = inode->kernel_pages = false;
  };
  for (const InodeRef& inode : files.going) drop(inode);
  for (const InodeRef& inode : files.to_shared) {  // only what might be written through a mapping
    if (this->opens.has_writers(inode->ino)) drop(inode);
  }
  std::sort(inodes.begin(), inodes.end());
  if (!inodes.empty()) drop_pages(inodes);
}

}  // namespace etcfs::fs
