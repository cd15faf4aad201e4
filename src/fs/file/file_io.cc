// The public face, the list of files that have something to flush, and the bound on dirty bytes.
#include "fs/file/file_io.h"

#include "base/log.h"
#include "fs/file/file_io_impl.h"
#include "meta/paged_range.h"
#include "meta/patient_range.h"
#include "meta/schema/features.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

using log::field;

FileIo::Impl::~Impl() {
  // Without stop() this is a crash.
  fibers.kill();
  d.space.set_writer({}, {});
}

bool FileIo::Impl::needs_flush(const InodeState& inode) {
  if (inode.attrs_dirty || inode.size != inode.rec.size) return true;
  const FileData* data = inode.data.get();
  return data && (!data->dirty.empty() || !data->sets.empty() || data->cut != kNoCut);
}

void FileIo::Impl::list(const InodeRef& inode) {
  FileData& data = *inode->data;
  if (data.listed) return;
  const bool first = dirty_files.empty();
  data.listed = true;
  data.since = rt::now();
  data.place = dirty_files.insert(dirty_files.end(), inode);
  if (first) wake.notify_one();
}

void FileIo::Impl::unlist(InodeState& inode) {
  if (!inode.data || !inode.data->listed) return;
  inode.data->listed = false;
  dirty_files.erase(inode.data->place);
}

void FileIo::Impl::touch(const InodeRef& inode) {
  inode->rec.mtime = inode->rec.ctime = d.wall_now();
  if (!inode->attrs_dirty) inode->data->times_since = rt::now();
  inode->attrs_dirty = true;
  list(inode);
  keep(*inode);
}

void FileIo::Impl::add_dirty(FileData& data, std::uint64_t blocks) {
  data.dirty_blocks += blocks;
  const bool before = over_half();
  dirty_blocks += blocks;
  if (!before && over_half()) wake.notify_all();
}

void FileIo::Impl::sub_dirty(FileData& data, std::uint64_t blocks, bool in_dirty) {
  ETCFS_ASSERT(dirty_blocks >= blocks);
  dirty_blocks -= blocks;
  if (in_dirty) {
    ETCFS_ASSERT(data.dirty_blocks >= blocks);
    data.dirty_blocks -= blocks;
  }
  if (room.has_waiters()) room.notify_all();
}

void FileIo::Impl::discard(InodeState& inode) {
  FileData& data = *inode.data;
  ETCFS_ASSERT(data.sets.empty());
  cut_segments(inode, data.dirty, 0, true);
  data.cut = kNoCut;
  data.forget_copies();
  unlist(inode);
}

// Waits until `bytes` more may be dirty. Write-back makes room; where it may not touch the files of
// the caller's family, because that is being released and the release waits for this caller, the
// caller writes them back itself.
Result<void> FileIo::Impl::wait_for_dirty_room(const InodeRef& inode, std::size_t bytes) {
  const auto enough = [&] {
    // Past the deadline nothing comes but what mappings had made dirty, and nothing may go out in
    // place.
    return dirty_blocks == 0 || dirty_blocks * kBlockBytes + bytes <= d.dirty_bytes ||
           (d.deadline && rt::now() >= d.deadline());
  };
  while (!enough()) {
    if (d.stream.fenced()) return Reason::kFenced;
    if (io.consecutive_failures() >= kFailuresUntilRefusal) return Reason::kIo;
    if (space_failures >= kFailuresUntilRefusal) return Reason::kNoSpace;
    const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
    wake.notify_all();
    const std::uint64_t before = dirty_blocks;
    if (room.wait_until(rt::now() + 50ms, [&] { return enough() || dirty_blocks < before; }))
      continue;
    const Family family = inode->ino.family();
    const bool closed = pin && !pin(*inode);  // then the release waits for this caller
    if (!closed && unpin) unpin(*inode);
    std::vector<Part> parts = pick(true, closed ? &family : nullptr);
    if (!parts.empty()) run_background(std::move(parts), false);
  }
  return {};
}

FileIo::FileIo(Deps deps) : impl_(std::make_unique<Impl>(std::move(deps))) {}
FileIo::~FileIo() = default;
void FileIo::start() { impl_->start(); }
void FileIo::stop() { impl_->stop(); }

Result<ReadReply> FileIo::read(const InodeRef& inode, std::uint64_t offset, std::size_t size) {
  return impl_->reader.read(inode, offset, size);
}
std::size_t FileIo::worth_reading_with(const InodeState& inode) const {
  return impl_->cache.readahead_window(inode);
}
void FileIo::read_together(const InodeRef& wanted, std::span<const InodeRef> next) {
  impl_->cache.read_ahead(wanted, next);
}
Result<std::uint64_t> FileIo::write(const InodeRef& inode, std::uint64_t offset,
                                    std::span<const std::byte> data, bool append,
                                    block::Buffer* buffer) {
  return impl_->write(inode, offset, data, append, buffer);
}
void FileIo::touch(const InodeRef& inode) {
  const DataUse data(inode);
  impl_->touch(inode);
}
Result<void> FileIo::truncate(const InodeRef& inode, std::uint64_t new_size) {
  return impl_->truncate(inode, new_size);
}
Result<void> FileIo::allocate(const InodeRef& inode, const Allocation& asked) {
  return impl_->allocate(inode, asked);
}
Result<void> FileIo::flush(const InodeRef& inode, bool data_only) {
  return impl_->flush(inode, data_only);
}
void FileIo::begin_write_back(const InodeRef& inode) { impl_->begin_write_back(inode); }
Result<void> FileIo::flush_many(std::span<const InodeRef> inodes) {
  return impl_->flush_many(inodes, false);
}
Result<void> FileIo::sync_all() { return impl_->sync_all(); }

void FileIo::discard_unwritten(InodeState& inode) {
  if (!impl_->d.stream.fenced())  // that is reported by others
    ETCFS_LOG_ERROR("dirty data that could not be written is dropped", field("ino", inode.ino.v),
                    field("blocks", inode.data ? inode.data->dirty_blocks : 0));
  if (inode.data) impl_->discard(inode);
  inode.size = inode.rec.size;
  inode.attrs_dirty = false;
  impl_->keep(inode);
}

void FileIo::drop(InodeState& inode) {
  if (!inode.data) {
    if (inode.rec.external_extents) inode.extents_loaded = false;
    return;
  }
  FileData& data = *inode.data;
  if (!data.dirty.empty()) {
    // Only what cannot be written any more may be lost here.
    const bool fenced = impl_->d.stream.fenced();  // reported as such by others
    ETCFS_ASSERT(data.failures > 0 || data.error || fenced);
    if (!fenced)
      ETCFS_LOG_ERROR("dirty data that could not be written is dropped", field("ino", inode.ino.v),
                      field("blocks", data.dirty_blocks));
  }
  if (data.sets.empty()) impl_->discard(inode);
  data.kept.drop();
  data.external.clear();
  data.external_mapped.reset();
  if (inode.rec.external_extents) inode.extents_loaded = false;
  data.error.reset();
  if (data.idle()) inode.data.reset();
}

Result<void> FileIo::add_deletion(const InodeRef& inode, Transaction& txn) {
  Impl& s = *impl_;
  ETCFS_CHECK(s.extents.load(inode));
  const DataUse data(inode);
  const std::lock_guard no_writes(data->write_turn);
  const std::lock_guard no_commits(data->publish_turn);
  s.discard(*inode);
  if (!s.extents.can_erase_at_once(*inode)) {
    s.extents.shrink_for_erase(*inode);
    s.discard(*inode);  // other fibers have run meanwhile
  }
  s.extents.erase(*inode, txn);
  data->error.reset();
  data->kept.drop();
  return {};
}
bool FileIo::deletion_may_block(const InodeState& inode) const {
  const FileData* data = inode.data.get();
  if (data && (data->write_turn.locked() || data->publish_turn.locked() || data->lock.in_use()))
    return true;
  return !inode.extents_loaded || !impl_->extents.can_erase_at_once(inode);
}
Result<std::uint64_t> FileIo::seek(const InodeRef& inode, std::uint64_t offset, SeekWhat what) {
  return impl_->reader.seek(inode, offset, what);
}
std::uint64_t FileIo::blocks512(const InodeState& inode) const {
  return FileReader::used_blocks(inode) * (kBlockBytes / 512);
}
bool FileIo::is_dirty(const InodeState& inode) const { return Impl::needs_flush(inode); }

std::string FileIo::encode_record(const InodeState& inode) const {
  // rec is the published view at any time: extents that are kept in x/ are not in it, and its size
  // follows the extents.
  return meta::encode(inode.rec);
}
std::uint64_t FileIo::dirty_bytes() const { return impl_->dirty_blocks * kBlockBytes; }
void FileIo::set_pin(std::function<bool(InodeState&)> pin, std::function<void(InodeState&)> unpin) {
  impl_->pin = std::move(pin);
  impl_->unpin = std::move(unpin);
}

std::vector<Ino> FileIo::take_noted(Time before) { return impl_->fragmented.take(before); }

}  // namespace etcfs::fs
