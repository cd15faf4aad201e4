#include "fs/snapshots/unverified_reader.h"

namespace etcfs::fs {

Result<meta::Extent> UnverifiedReader::live_extent(Ino ino, std::uint64_t block) const {
  const meta::Keys& keys = d_.catalog.tree_keys();
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  ETCFS_TRY(const auto stored, d_.catalog.get(keys.inode(ino), at));
  if (!stored) return Reason::kNotFound;
  ETCFS_TRY(const meta::Inode inode, meta::decode_inode(stored->value));
  meta::Extent found;
  const auto search = [&](const std::vector<meta::Extent>& extents) {
    const auto next = std::ranges::upper_bound(extents, block, {}, &meta::Extent::file_end);
    if (next != extents.end() && next->file_block <= block) found = *next;
  };
  search(inode.extents);
  if (!inode.external_extents) return found;
  const auto search_record = [&search](const meta::KeyValue& record) -> Result<void> {
    ETCFS_TRY(const auto extents, meta::decode_extents(record.value));
    search(extents);
    return {};
  };
  ETCFS_CHECK(d_.catalog.scan(keys.extents_of(ino), at, search_record));
  return found;
}

Result<meta::Extent> UnverifiedReader::snapshot_extent(Ino ino, std::uint64_t block) const {
  ETCFS_TRY(const ViewRef view, d_.views.open(ino.family()));
  ETCFS_TRY(const auto inode, view->inode(ino));
  volume::ExtentCursor extents = view->extents(ino, *inode);
  ETCFS_TRY(const meta::Extent* next, extents.find(block));
  return next ? *next : meta::Extent{};
}

Result<std::string> UnverifiedReader::read(Ino ino, std::uint64_t block) const {
  ETCFS_TRY(const meta::Extent extent,
            meta::in_snapshots(ino) ? snapshot_extent(ino, block) : live_extent(ino, block));
  if (extent.unwritten() || block < extent.file_block || block >= extent.file_end())
    return Reason::kNotFound;
  const std::uint64_t first = extent.device_block + (block - extent.file_block);
  std::uint64_t blocks = std::min<std::uint64_t>(extent.file_end() - block, kMiB / kBlockBytes);
  block::Buffer buffer = block::Buffer::scratch(blocks << kBlockShift);
  if (!d_.reader.read_raw({first, blocks}, buffer.span())) {
    blocks = 1;  // the bad sector may be in a later block
    ETCFS_CHECK(d_.reader.read_raw({first, blocks}, buffer.span()));
  }
  return std::string(reinterpret_cast<const char*>(buffer.data()), blocks << kBlockShift);
}

}  // namespace etcfs::fs
