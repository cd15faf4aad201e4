#include "fs/volumes/staged_files.h"

namespace etcfs::fs {

Result<InodeRef> StagedFiles::lock(Ino ino) const {
  ETCFS_TRY(InodeRef file, d_.runner.regular_for_change(ino));
  if (file->rec().nlink != 0 || file->rec().volume != VolumeId{})
    return invalid("a staged file has a name, or lies inside a volume");
  return file;
}

Result<Extents> StagedFiles::data_extents() const {
  ETCFS_TRY(const InodeRef file, lock(data_));
  const Pin pin(d_.cache, file);
  return d_.io.committed_extents(file);
}

Result<std::string> StagedFiles::read_manifest(std::uint64_t offset, std::size_t length) const {
  ETCFS_TRY(const InodeRef file, lock(manifest_));
  const Pin pin(d_.cache, file, Pin::For::kRead);
  ETCFS_TRY(const ReadReply reply, d_.io.read(file, offset, length));
  std::string bytes;
  for (const auto piece : reply.pieces)
    bytes.append(reinterpret_cast<const char*>(piece.data()), piece.size());
  if (bytes.size() != length) return Reason::kCorrupt;
  return bytes;
}

Result<std::unique_ptr<volume::Manifest>> StagedFiles::open() {
  ETCFS_TRY(extents_, data_extents());
  unused_ = meta::count_blocks(extents_);
  ETCFS_TRY(const InodeRef file, lock(manifest_));
  return volume::Manifest::open(
      [this](std::uint64_t offset, std::size_t length) { return read_manifest(offset, length); },
      file->size());
}

Result<void> StagedFiles::place(Ino file, const meta::Extent& staged, const Sink& out) {
  const meta::DeviceRange range{staged.device_block, staged.blocks};
  if (used_.count(range) != 0) return invalid("a staged block is used twice");
  used_.add(range);
  for (std::uint64_t b = range.block; b < range.end(); pacer_.step()) {
    const MapRun run = map_at(extents_, b, range.end());
    if (run.kind != MapRun::Kind::kData)
      return invalid("an extent refers to data that is not staged");
    meta::Extent part = run.extent->slice(b, run.blocks);
    part.file_block = staged.file_block + (b - range.block);
    ETCFS_TRY(auto pieces, sums_.separate(file, part));
    for (meta::Extent& piece : pieces) ETCFS_CHECK(out(std::move(piece)));
    unused_ -= run.blocks;
    b += run.blocks;
  }
  return {};
}

Result<void> StagedFiles::hand_over(Attempt& a, Transaction& txn) {
  if (unused_ != 0) return invalid("some staged blocks belong to no file");
  ETCFS_TRY(const InodeRef file, a.inode(data_, LockMode::kExclusive));
  if (file->rec().nlink == 0 && FileIo::has_extents(*file, extents_)) {
    d_.io.surrender_blocks(*file, txn);
    return {};
  }
  a.need_task([this]() -> Result<void> {
    rt::sleep_for(1ms);  // another operation may have the file pinned
    ETCFS_TRY(const Extents now, data_extents());
    if (now == extents_) return {};
    return Err(Reason::kBusy, "the staged data has changed");
  });
  return Reason::kRetry;
}

}  // namespace etcfs::fs
