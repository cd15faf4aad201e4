// FileIo connects the classes in the folders below. docs/architecture/data-path.md lists the job of
// each class.
#include "fs/file/file_io.h"

#include "base/log.h"
#include "fs/file/ops/block_adopter.h"
#include "fs/file/ops/fallocator.h"
#include "fs/file/ops/relocator.h"
#include "fs/file/ops/sum_adder.h"

namespace etcfs::fs {
namespace {

// Under repeated fdatasync, timestamps may stay dirty this many times longer than data.
constexpr int kTimesAgeFactor = 10;

void log_lost_data(const InodeState& inode) {
  ETCFS_LOG_ERROR("data loss: discarding unsynced data that could not be written",
                  log::field("ino", inode.ino.v),
                  log::field("blocks", inode.data ? inode.data->buffered.dirty_blocks() : 0));
}

}  // namespace

// Each class depends only on those declared before it. The exception is the ledger's callback: on a
// full device, a reservation needs writeback to free blocks.
struct FileIo::Impl {
  Impl(const Deps& deps, const Options& settings) : d(deps), options(settings) {}
  ~Impl() {
    fibers.kill();  // without stop(), this is a crash
    d.space.set_writer({}, {});
  }

  const Deps d;
  const Options options;
  meta::CommitStream& stream = d.store.stream;
  LazyGroup fibers{"file"};
  rt::Condition work;
  std::uint64_t withdrawals = 0;
  FragmentedRanges fragmented{options.many_pieces};
  ExtentStore extents{{d.kv, d.store, d.space, d.host, fragmented, fibers, options.step_changes}};
  BlockIo io{d.space, d.device, stream, d.host, fibers};
  ReadCache cache{d.host, io, options.dirty_bytes / 2};
  FileReader reader{extents, io, cache};
  OverwritePolicy policy{d.space, options.overwrite, d.quota, options.clusters};
  ReservationLedger ledger{d.space, d.host, d.quota,
                           [this](const SpaceAdmission::Writers& writers) {
                             holes.note_shortage();
                             return scheduler.flush_for_space(writers);
                           }};
  HoleReservations holes{ledger, d.host};
  WriteBuffer buffer{ledger, work, options.dirty_bytes, d.memory};
  UncommittedWrites uncommitted{stream, fibers, options.dirty_bytes / 2};
  Checksummer checksummer{d.space, d.host, policy, io};
  WriteSetCommitter committer{{d.space, extents, buffer, ledger, cache, uncommitted, checksummer}};
  Writeback writeback{{stream, d.space, d.host, extents, policy, ledger, buffer, io, checksummer,
                       committer, (kTimesAgeFactor * options.dirty_age)}};
  WritebackScheduler scheduler{{stream, d.host, buffer, writeback, work, options.dirty_age}};
  ClusterPadder padder{{d.host, policy, ledger, buffer, reader}};
  FileWriter writer{{d.space, d.host, extents, policy, ledger, buffer, reader, writeback, scheduler,
                     padder, holes}};
  ClusterFallocator clusters{{policy, padder, reader, writer, scheduler}};
  Fallocator fallocator{{stream, extents, ledger, buffer, writeback, writer, clusters, uncommitted}};
  Relocator relocator{{d.space, extents, fragmented, ledger, buffer, io, reader, writeback}};
  SumAdder sum_adder{{stream, d.host, extents, policy, io, checksummer, writeback}};
};

FileIo::FileIo(const Deps& deps, const Options& options)
    : impl_(std::make_unique<Impl>(deps, options)) {}
FileIo::~FileIo() = default;

void FileIo::start() {
  Impl& s = *impl_;
  const auto hurry = [&s] {
    s.scheduler.expedite_all();
    s.holes.note_shortage();
  };
  s.d.space.set_writer(hurry,
                       [&s](block::DeviceRange range) { return s.writeback.will_overwrite(range); },
                       [&s] { return s.buffer.has_pending_truncate() || s.holes.will_free(); });
  s.scheduler.start(s.fibers.get());
}

void FileIo::stop() {
  impl_->extents.stop();
  impl_->scheduler.stop();
  impl_->fibers.wait();
}

// --- Reading

Result<ReadReply> FileIo::read(const InodeRef& inode, std::uint64_t offset, std::size_t size,
                               bool keep) {
  return impl_->reader.read(inode, offset, size, keep);
}
std::size_t FileIo::worth_reading_with(const InodeState& inode) const {
  return impl_->cache.readahead_window(inode);
}
void FileIo::read_together(const InodeRef& wanted, std::span<const InodeRef> next) {
  impl_->cache.read_ahead(wanted, next);
}
bool FileIo::prefetch_extents(const InodeRef& inode) { return impl_->extents.prefetch(*inode); }
Result<std::uint64_t> FileIo::seek(const InodeRef& inode, std::uint64_t offset, SeekWhat what) {
  return impl_->reader.seek(inode, offset, what);
}
// tar takes a file without blocks for one hole, and does not read what a mapping has stored.
std::uint64_t FileIo::blocks512(const InodeState& inode) const {
  const std::uint64_t blocks = FileReader::used_blocks(inode);
  return (blocks == 0 && impl_->holes.are_cached(inode.ino) ? 1 : blocks) * (kBlockBytes / 512);
}
HoleReservations& FileIo::holes() { return impl_->holes; }
std::uint64_t FileIo::mapped_blocks(const InodeState& inode) {
  ETCFS_ASSERT(has_block_count(inode));
  return *published_blocks(inode);
}
bool FileIo::has_block_count(const InodeState& inode) {
  return published_blocks(inode).has_value();
}
Result<void> FileIo::load_extents(const InodeRef& inode) {
  return impl_->extents.load(inode, 0, UINT64_MAX);
}

// --- Writing

Result<std::uint64_t> FileIo::write(const InodeRef& inode, std::uint64_t offset,
                                    std::span<const std::byte> data, bool append,
                                    block::Buffer* buffer, bool mapped,
                                    const std::function<bool(std::uint64_t)>& admit) {
  return impl_->writer.write(inode, offset, data, append, buffer, mapped, admit);
}

bool FileIo::always_redirects(const InodeState& inode) const {
  return impl_->policy.mode_of(inode).always_redirects();
}

void FileIo::add_receipt(InodeState& inode, std::shared_ptr<WriteReceipt> receipt) {
  inode.data->receipts.add(std::move(receipt), inode.data->truncate.next_round());
}

std::size_t FileIo::pending_receipts(const InodeState& inode) {
  return inode.data ? inode.data->receipts.count() : 0;
}

bool FileIo::gets_new_blocks(const InodeState& inode, std::uint64_t offset,
                             std::size_t size) const {
  const std::uint64_t end = blocks_of(offset + size);
  for (std::uint64_t b = offset >> kBlockShift; b < end;) {
    const MapRun target = impl_->policy.target(inode, b, end);
    if (target.kind != MapRun::Kind::kHole) return false;
    b += target.blocks;
  }
  return true;
}

bool FileIo::withdraw_forwarded(const InodeRef& inode) {
  const DataUse data(inode);
  if (!WriteBuffer::may_withdraw(*inode)) return false;
  const std::lock_guard lock(data->lock);  // a writer in progress relies on the size
  if (!WriteBuffer::may_withdraw(*inode) || impl_->stream.fenced()) return false;
  Transaction txn(impl_->d.store);
  impl_->buffer.withdraw(*inode, txn.step());
  data->errors.take();
  txn.put_inode(*inode);  // the times stay, because another step may have stored them
  txn.commit();
  impl_->withdrawals++;
  return true;
}

std::uint64_t FileIo::withdrawals() const { return impl_->withdrawals; }

void FileIo::limit_reads(Nanos patience, const std::function<void()>& body) {
  impl_->io.limit_reads(patience, body);
}

void FileIo::write_allocated(const InodeRef& inode, std::uint64_t offset,
                             std::span<const std::byte> data) {
  impl_->writer.write_allocated(inode, offset, data);
}
Result<void> FileIo::truncate(const InodeRef& inode, std::uint64_t new_size) {
  return impl_->writer.truncate(inode, new_size);
}
Result<void> FileIo::allocate(const InodeRef& inode, const Allocation& asked) {
  Result<void> done = impl_->fallocator.allocate(inode, asked);
  while (!done && done.error() == Reason::kNoSpace && impl_->d.host.make_room(inode->rec().volume))
    done = impl_->fallocator.allocate(inode, asked);
  return done;
}
Result<void> FileIo::restore(const InodeRef& inode, const LegacyFile& file) {
  if (file.cut <= inode->size()) ETCFS_CHECK(truncate(inode, file.cut));
  for (const LegacySegment& s : file.segments) {
    const std::uint64_t at = s.first << kBlockShift;
    if (at >= file.size) continue;
    const std::uint64_t bytes =
        std::min<std::uint64_t>(std::uint64_t{s.blocks} << kBlockShift, file.size - at);
    if (bytes == 0) continue;
    auto written = write(inode, at, {s.data, bytes}, false);
    if (!written) return written.error();
  }
  // A truncate to the present size would free the blocks preallocated beyond it.
  if (file.size != inode->size() || file.cut != UINT64_MAX)
    ETCFS_CHECK(truncate(inode, file.size));
  else
    touch(inode);  // changed times need a commit too
  FileRecord(*inode).restore(file.mtime, file.ctime, file.mode);
  keep(*inode);
  return {};
}
void FileIo::touch(const InodeRef& inode) {
  const DataUse data(inode);
  impl_->buffer.touch(inode);
}
void FileIo::keep(const InodeState& inode) { impl_->buffer.journal(inode); }

// --- Writeback

Result<void> FileIo::flush(const InodeRef& inode, bool data_only) {
  return impl_->writeback.flush(inode, data_only);
}
Result<void> FileIo::flush_many(std::span<const InodeRef> inodes) {
  return impl_->writeback.flush_many(inodes);
}
void FileIo::begin_write_back(const InodeRef& inode) { impl_->scheduler.expedite(inode); }
Result<void> FileIo::sync_all(std::optional<VolumeId> only) {
  return impl_->scheduler.sync_all(only);
}
bool FileIo::is_dirty(const InodeState& inode) const {
  return inode.is_regular() && needs_flush(inode);
}
bool FileIo::is_in_writeback(const InodeState& inode) {
  return inode.data && !inode.data->buffered.sets().empty();
}
std::uint64_t FileIo::dirty_bytes() const { return impl_->buffer.bytes(); }

void FileIo::wait_for_writeback() {
  impl_->writeback.wait_for_rounds_before(impl_->writeback.next_round());
}

// --- Restoring a volume

Result<Extents> FileIo::committed_extents(const InodeRef& inode) {
  ETCFS_CHECK(flush(inode));
  ETCFS_CHECK(impl_->stream.sync());
  ETCFS_CHECK(load_extents(inode));
  return published(*inode).copy();
}

bool FileIo::has_extents(const InodeState& inode, const Extents& extents) {
  return published(inode).complete() && !inode.pins.any() && !needs_flush(inode) &&
         published(inode).copy() == extents;
}

void FileIo::surrender_blocks(InodeState& inode, Transaction& txn) {
  if (inode.data) inode.data->copies.invalidate();
  impl_->fragmented.forget(inode.ino);
  ExtentStore::surrender(inode, txn);
}

// --- Defragmentation

Result<std::uint64_t> FileIo::relocate(const InodeRef& inode, std::uint64_t first,
                                       std::uint64_t end, const Which& which) {
  ETCFS_TRY(const std::uint64_t moved, impl_->relocator.relocate(inode, first, end, which));
  if (which && moved == 0) ETCFS_CHECK(impl_->sum_adder.relocate(inode, first, end, which));
  return moved;
}
Result<AddedSums> FileIo::add_checksums(const InodeRef& inode, std::uint64_t first) {
  impl_->writer.learn_mode(*inode);
  if (!impl_->policy.mode_of(*inode).mode) return Reason::kBusy;
  return impl_->sum_adder.add(inode, first);
}
Result<bool> FileIo::adopt(const InodeRef& inode, std::span<const meta::Extent> extents) {
  return BlockAdopter({impl_->stream, impl_->d.space, impl_->extents, impl_->io}, inode)
      .adopt(extents);
}
Result<bool> FileIo::scattered(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                               bool keep_clusters) {
  return impl_->relocator.is_fragmented(
      inode, first, end, keep_clusters ? impl_->policy.cluster_blocks(*inode, inode->size()) : 1);
}
FragmentedRanges& FileIo::fragmented() { return impl_->fragmented; }

// --- Eviction and deletion

void FileIo::discard_unwritten(InodeState& inode) {
  if (impl_->stream.fenced())
    impl_->uncommitted.add_dirty(inode);
  else
    log_lost_data(inode);
  if (inode.data) impl_->buffer.discard(inode);
  FileRecord(inode).discard_staged();
  impl_->buffer.journal(inode);
}

std::vector<Ino> FileIo::uncommitted_files() {
  std::vector<Ino> files;
  for (const UncommittedWrite& write : impl_->uncommitted.all()) files.push_back(write.file.ino);
  return files;
}

std::deque<UncommittedWrite> FileIo::take_uncommitted() { return impl_->uncommitted.take(); }

void FileIo::drop(InodeState& inode) {
  if (!inode.data) return impl_->extents.release(inode);
  FileData& data = *inode.data;
  if (!data.buffered.dirty().empty() && !impl_->stream.fenced()) {
    // Only data that cannot be written may be lost.
    ETCFS_ASSERT(data.errors.consecutive() > 0 || data.errors.has_unreported());
    log_lost_data(inode);
  }
  if (data.buffered.sets().empty()) impl_->buffer.discard(inode);
  impl_->extents.release(inode);
  WriteBuffer::drop_journal(inode);
  data.errors.take();
  FileData::free_if_idle(inode);
}

bool FileIo::deletion_may_block(const InodeState& inode) const {
  const FileData* data = inode.data.get();
  if (data && (data->turns.in_use() || data->lock.in_use())) return true;
  return !impl_->extents.can_erase_at_once(inode);
}

Result<void> FileIo::add_deletion(const InodeRef& inode, Transaction& txn,
                                  const std::function<bool()>& gives_way) {
  Impl& s = *impl_;
  const DataUse data(inode);
  const WritebackTurns::Exclusion no_writeback(data->turns);
  const auto discard = [&] {
    s.buffer.discard(*inode);
    data->errors.take();
    WriteBuffer::drop_journal(*inode);
  };
  discard();
  while (true) {
    const Result<bool> done = s.extents.shrink_for_erase(inode);
    discard();  // other fibers have run meanwhile
    ETCFS_CHECK(done);
    if (*done) break;
    ETCFS_CHECK(s.stream.sync());
    if (!gives_way || !gives_way()) continue;
    s.extents.release(*inode);
    return Reason::kWouldBlock;
  }
  s.extents.erase(*inode, txn);
  return {};
}

}  // namespace etcfs::fs
