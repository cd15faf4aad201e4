// Background write-back: files that have been dirty for a while, or the oldest ones when much is
// dirty. Many small files go together: their blocks in few large requests, one flush, one step
// each.
#include <algorithm>

#include "base/log.h"
#include "fs/file/file_io_impl.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

void FileIo::Impl::start() {
  d.space.set_writer([this] { hurry(); },
                     [this](block::DeviceRange range) { return writeback.will_overwrite(range); },
                     [this] { return buffer.has_pending_truncate(); });
  for (unsigned i = 0; i < kWriterFibers; ++i) fibers.get().spawn([this] { background(); });
}

void FileIo::Impl::stop() {
  stopping = true;
  extents.stop();
  work.notify_all();
  fibers.wait();
}

void FileIo::Impl::hurry() {
  hurry_until = rt::now() + 20ms;
  if (!buffer.dirty_files().empty()) work.notify_all();
}

void FileIo::Impl::background() {
  while (!stopping) {
    if (d.stream.fenced()) {
      work.wait_until(rt::now() + 1s);
      continue;
    }
    const Time before = rt::now();
    std::vector<Part> parts = pick_urgent();
    const bool data_only = !parts.empty();  // their times go out with their age
    if (parts.empty()) parts = pick(urgent(), nullptr);
    if (!parts.empty()) {
      if (!buffer.dirty_files().empty()) work.notify_one();
      run_background(std::move(parts), data_only);
      continue;
    }
    if (buffer.dirty_files().empty()) {
      work.wait([&] { return stopping || !buffer.dirty_files().empty(); });
    } else {
      // What is there is too young, or busy: its write-back ends, or its family is released.
      const Time due = buffer.dirty_files().front()->data->since + d.dirty_age;
      const Time soon = before + 10ms;
      work.wait_until(urgent() ? soon : std::max(due, soon));
    }
  }
}

std::vector<FileIo::Impl::Part> FileIo::Impl::pick(bool urgent, const Family* family) {
  std::vector<Part> parts;
  std::uint64_t bytes = 0;
  const Time now = rt::now();
  for (auto it = buffer.dirty_files().begin(); it != buffer.dirty_files().end();) {
    const InodeRef inode = *it++;
    FileData& data = *inode->data;
    if (!urgent && data.since + d.dirty_age > now) break;
    if (inode->gone) {
      buffer.unlist(*inode);
      continue;
    }
    if (family && inode->ino.family() != *family) continue;
    if (!pick_one(inode, family, parts)) continue;
    bytes += data.dirty_blocks * kBlockBytes;
    if (bytes >= round_bytes() || parts.size() >= kRoundFiles) break;
  }
  // Files of one directory were born one after the other: their data is to lie so, too.
  std::sort(parts.begin(), parts.end(),
            [](const Part& a, const Part& b) { return a.inode->ino < b.inode->ino; });
  return parts;
}

bool FileIo::Impl::pick_one(const InodeRef& inode, const Family* family, std::vector<Part>& parts) {
  FileData& data = *inode->data;
  if (data.retry_at > rt::now() || data.write_turn.locked()) return false;
  const bool pins = !family && pin;
  if (pins && !pin(*inode)) return false;
  parts.emplace_back(inode);

  return true;
}

void FileIo::Impl::begin_write_back(const InodeRef& inode) {
  FileData* const data = inode->data.get();
  if (!data || data->urgent || data->write_turn.locked()) return;
  data->urgent = true;
  urgent_files.push_back(inode);
  work.notify_one();
}

std::vector<FileIo::Impl::Part> FileIo::Impl::pick_urgent() {
  std::vector<Part> parts;
  while (parts.empty() && !urgent_files.empty()) {
    const InodeRef inode = urgent_files.front();
    urgent_files.pop_front();
    const DataUse data(inode);  // frees it if only this list kept it
    data->urgent = false;
    if (data->listed && !inode->gone) pick_one(inode, nullptr, parts);
  }
  return parts;
}

void FileIo::Impl::run_background(std::vector<Part> parts, bool data_only, bool pinned) {
  if (!pinned) return writeback.run_round(parts, round_bytes(), data_only);
  struct Unpin {
    Impl& io;
    std::vector<Part>& parts;
    ~Unpin() {
      for (Part& p : parts)
        if (io.unpin) io.unpin(*p.inode);
    }
  } unpin_all{*this, parts};
  writeback.run_round(parts, round_bytes(), data_only);
}

// Blocks until everything that was dirty at the call is in appended steps.
Result<void> FileIo::Impl::sync_all() {
  const std::uint64_t before = writeback.next_round();
  const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
  Result<void> result = sync_listed([](const FileData&) { return true; });
  writeback.wait_for_rounds_before(before);
  // What these could not write is dirty again, also where something else of the file went out
  // since.
  const auto again = sync_listed([](const FileData& data) { return data.failed_total > 0; });
  const bool tried_again =
      result || result.error() == Reason::kIo || result.error() == Reason::kNoSpace;
  return tried_again ? again : result;
}

Result<void> FileIo::Impl::sync_listed(const std::function<bool(const FileData&)>& wanted) {
  struct Pinned {
    Impl& io;
    std::vector<InodeRef> inodes;
    ~Pinned() {
      if (io.unpin)
        for (const InodeRef& inode : inodes) io.unpin(*inode);
    }
  };
  Result<void> result;
  std::vector<InodeRef> todo, others;  // others: their family is being released, which flushes them
  for (const InodeRef& inode : buffer.dirty_files())
    if (wanted(*inode->data)) todo.push_back(inode);
  for (std::size_t i = 0; i < todo.size();) {
    Pinned pinned{*this, {}};
    for (; i < todo.size() && pinned.inodes.size() < kRoundFiles; ++i) {
      if (todo[i]->gone || !needs_flush(*todo[i])) continue;
      if (pin && !pin(*todo[i]))
        others.push_back(todo[i]);
      else
        pinned.inodes.push_back(todo[i]);
    }
    if (auto r = writeback.flush_many(pinned.inodes); !r && result) result = r;
  }
  for (const InodeRef& inode : others)
    for (int tries = 0; !inode->gone && needs_flush(*inode); ++tries) {
      if (d.stream.fenced()) return Reason::kFenced;
      if (tries == 10'000) return Reason::kTimeout;
      rt::sleep_for(1ms);
    }
  return result;
}

}  // namespace etcfs::fs
