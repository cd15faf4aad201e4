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

FileIo::FileIo(Deps deps) : impl_(std::make_unique<Impl>(std::move(deps))) {}
FileIo::~FileIo() = default;
void FileIo::start() {
  Impl& s = *impl_;
  s.d.space.set_writer([&s] { s.scheduler.expedite_all(); },
                       [&s](block::DeviceRange range) { return s.writeback.will_overwrite(range); },
                       [&s] { return s.buffer.has_pending_truncate(); });
  s.scheduler.start(s.fibers.get());
}
void FileIo::stop() {
  impl_->extents.stop();
  impl_->scheduler.stop();
  impl_->fibers.wait();
}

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
  return impl_->writer.write(inode, offset, data, append, buffer);
}
void FileIo::touch(const InodeRef& inode) {
  const DataUse data(inode);
  impl_->buffer.touch(inode);
}
Result<void> FileIo::truncate(const InodeRef& inode, std::uint64_t new_size) {
  return impl_->writer.truncate(inode, new_size);
}
Result<void> FileIo::allocate(const InodeRef& inode, const Allocation& asked) {
  return impl_->fallocator.allocate(inode, asked);
}
Result<void> FileIo::flush(const InodeRef& inode, bool data_only) {
  return impl_->writeback.flush(inode, data_only);
}
void FileIo::begin_write_back(const InodeRef& inode) { impl_->scheduler.expedite(inode); }
Result<void> FileIo::flush_many(std::span<const InodeRef> inodes) {
  return impl_->writeback.flush_many(inodes);
}
Result<void> FileIo::sync_all() { return impl_->scheduler.sync_all(); }

void FileIo::discard_unwritten(InodeState& inode) {
  if (!impl_->d.stream.fenced())  // that is reported by others
    ETCFS_LOG_ERROR("dirty data that could not be written is dropped", field("ino", inode.ino.v),
                    field("blocks", inode.data ? inode.data->dirty_blocks : 0));
  if (inode.data) impl_->buffer.discard(inode);
  inode.size = inode.rec.size;
  inode.attrs_dirty = false;
  impl_->buffer.journal(inode);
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
  if (data.sets.empty()) impl_->buffer.discard(inode);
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
  s.buffer.discard(*inode);
  if (!s.extents.can_erase_at_once(*inode)) {
    s.extents.shrink_for_erase(*inode);
    s.buffer.discard(*inode);  // other fibers have run meanwhile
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
bool FileIo::is_dirty(const InodeState& inode) const { return needs_flush(inode); }

std::string FileIo::encode_record(const InodeState& inode) const {
  // rec is the published view at any time: extents that are kept in x/ are not in it, and its size
  // follows the extents.
  return meta::encode(inode.rec);
}
std::uint64_t FileIo::dirty_bytes() const { return impl_->buffer.bytes(); }
void FileIo::set_pin(std::function<bool(InodeState&)> pin, std::function<void(InodeState&)> unpin) {
  impl_->scheduler.set_pin(std::move(pin), std::move(unpin));
}

std::vector<Ino> FileIo::take_noted(Time before) { return impl_->fragmented.take(before); }

void FileIo::keep(const InodeState& inode) { impl_->buffer.journal(inode); }

void FileIo::write_allocated(const InodeRef& inode, std::uint64_t offset,
                             std::span<const std::byte> data) {
  impl_->writer.write_allocated(inode, offset, data);
}

}  // namespace etcfs::fs
