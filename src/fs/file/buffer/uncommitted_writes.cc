#include "fs/file/buffer/uncommitted_writes.h"

#include <algorithm>
#include <utility>

#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {
namespace {

// A commit that nobody waits for takes about 50 ms.
constexpr Nanos kDropCommittedInterval = 60ms;

// Leaves out padding: repeating it could only undo another write. Returns false if nothing is left.
bool add_written_runs(const Segment& segment, std::vector<LegacySegment>& runs) {
  const std::size_t before = runs.size();
  for (std::uint32_t at = 0; at < segment.blocks; ++at) {
    const std::uint32_t start = at;
    while (at < segment.blocks && !segment.padding[at]) ++at;
    const std::uint64_t first = segment.first + start;
    if (at > start)
      runs.push_back({.first = first, .blocks = at - start, .data = segment.at(first)});
  }
  return runs.size() > before;
}

}  // namespace

// The sender of a forwarded write repeats it after a fence, so this node must not.
UncommittedWrite::Kind UncommittedWrites::kind_of(const WriteReceipts& receipts,
                                                  std::uint64_t round) {
  using Kind = UncommittedWrite::Kind;
  if (receipts.count(round) == 0) return Kind::kRepeatable;
  return receipts.has_own_changes() ? Kind::kUnrepeatable : Kind::kForwarded;
}

Result<void> UncommittedWrites::wait_for_room() {
  for (drop_committed(); bytes_ > limit_bytes_; drop_committed()) {
    if (stream_.fenced()) return Reason::kFenced;
    ETCFS_CHECK(stream_.wait_committed(writes_.front().step));
  }
  return {};
}

void UncommittedWrites::add(const InodeState& inode, WriteSet& set, std::uint64_t cut,
                            std::uint64_t size, UncommittedWrite::Kind kind) {
  // An overwrite in place may need no step. It is durable unless an earlier step is missing.
  if (stream_.last_appended() == stream_.last_committed()) return;
  push(stream_.last_appended(), inode, set.segments,
       {.file = {.size = size, .cut = cut},
        .since = set.changed_since,
        .kind = kind,
        .authors = set.authors});
  drop_committed_soon();
}

void UncommittedWrites::add(const InodeState& inode, const Allocation& allocation) {
  if (stream_.last_appended() == stream_.last_committed()) return;
  writes_.push_back({.step = stream_.last_appended(),
                     .file = {.ino = inode.ino},
                     .allocation = allocation,
                     .since = rt::now(),
                     .unnamed = inode.rec().nlink == 0});
  UncommittedWrite& write = writes_.back();
  write.authors.add(RequestContext::current_author(), write.since, write.since);
  drop_committed_soon();
}

void UncommittedWrites::add_dirty(InodeState& inode) {
  ETCFS_ASSERT(stream_.fenced());
  FileData none;
  FileData& data = inode.data ? *inode.data : none;
  push(kNever, inode, data.buffered.salvage(),
       {.file = {.size = inode.size(), .cut = data.truncate.void_from()},
        .since = data.buffered.changed_since(),
        .kind = kind_of(data.receipts, UINT64_MAX),
        .authors = data.buffered.authors()});
}

void UncommittedWrites::push(StepNo step, const InodeState& inode, SegmentMap& segments,
                             UncommittedWrite write) {
  // The old extents still have the bytes of a relocation, so nothing is lost without it.
  if (write.since == Time::max() && write.file.cut == UINT64_MAX && only_moves(segments)) return;
  if (write.authors.all().empty()) write.authors.add(nullptr, rt::now(), rt::now());
  write.step = step;
  write.unnamed = inode.rec().nlink == 0;
  write.file.ino = inode.ino;
  write.file.mtime = inode.rec().mtime;
  write.file.ctime = inode.rec().ctime;
  write.file.mode = inode.rec().mode;
  for (auto& [first, segment] : segments) {
    if (!add_written_runs(segment, write.file.segments)) continue;
    write.clears = write.clears || segment.clears;
    bytes_ += segment.buffer.size();
    write.buffers.push_back(std::move(segment.buffer));
  }
  writes_.push_back(std::move(write));
}

const std::deque<UncommittedWrite>& UncommittedWrites::all() {
  drop_committed();
  return writes_;
}

std::deque<UncommittedWrite> UncommittedWrites::take() {
  drop_committed();
  bytes_ = 0;
  return std::exchange(writes_, {});
}

void UncommittedWrites::drop_committed() {
  while (!writes_.empty() && writes_.front().step <= stream_.last_committed()) {
    for (const block::Buffer& buffer : writes_.front().buffers) bytes_ -= buffer.size();
    writes_.pop_front();
  }
}

// Waiting for the commit itself would make the commit stream send smaller batches.
void UncommittedWrites::drop_committed_soon() {
  if (std::exchange(timer_running_, true)) return;
  fibers_.get().spawn([this] {
    for (; !writes_.empty() && !stream_.fenced(); drop_committed())
      rt::sleep_for(kDropCommittedInterval);
    timer_running_ = false;
  });
}

}  // namespace etcfs::fs
