#include "fs/volumes/origins/borrowed_scan.h"

#include "meta/paged_range.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kScannedInodesPerPage = 2000, kScannedRecordsPerPage = 256;

}  // namespace

Result<void> BorrowedScan::run(std::span<const volume::FamilyRange> families) {
  for (const volume::FamilyRange range : families) {
    meta::RangeOp op = volume::tree_range(keys_, "i", range);
    op.limit = kScannedInodesPerPage;
    for (auto pages = meta::PagedRange::of_families(keys_, "i", op, range.end); !pages.done();) {
      ETCFS_TRY(const meta::RangeReply page, catalog_.read(pages.request()));
      pages.advance(page);
      for (const meta::KeyValue& stored : page.kvs) {
        const std::optional<Ino> ino = keys_.parse_inode(stored.key);
        if (!ino) return Reason::kCorrupt;
        ETCFS_TRY(meta::Inode inode, meta::decode_inode(stored.value));
        ETCFS_CHECK(visit({*ino, std::move(inode.extents)}));
        if (inode.external_extents) ETCFS_CHECK(scan_file(*ino, page.revision));
      }
    }
  }
  return {};
}

Result<void> BorrowedScan::scan_file(Ino ino, Revision at) {
  const std::string prefix = keys_.extents_of(ino);
  for (meta::PagedRange pages({prefix, meta::prefix_end(prefix), kScannedRecordsPerPage});
       !pages.done();) {
    const Result<meta::RangeReply> page = catalog_.read(pages.request(), at);
    if (page) {
      pages.advance(*page);
      ETCFS_CHECK(visit_records(ino, *page, false));
      continue;
    }
    if (page.error() != Reason::kCompacted) return page.error();
    const Result<void> current = catch_up(ino, pages.request().key, at);
    if (!current && current.error() != Reason::kCompacted) return current;
  }
  return {};
}

Result<void> BorrowedScan::catch_up(Ino ino, const std::string& end, Revision& at) {
  const Revision since{at.v + 1};
  ETCFS_TRY(const meta::RangeReply stored,
            catalog_.read({.key = keys_.inode(ino), .since = since}));
  meta::RangeOp changed{
      .key = keys_.extents_of(ino), .end = end, .limit = kScannedRecordsPerPage, .since = since};
  const bool may_repeat = changed.key < end;
  for (const meta::KeyValue& record : stored.kvs) {
    ETCFS_TRY(meta::Inode inode, meta::decode_inode(record.value));
    ETCFS_CHECK(visit({ino, std::move(inode.extents), may_repeat}));
  }
  while (changed.key < end) {
    ETCFS_TRY(const meta::RangeReply page, catalog_.read(changed, stored.revision));
    ETCFS_CHECK(visit_records(ino, page, may_repeat));
    changed.key = std::ssize(page.kvs) < changed.limit ? end : page.kvs.back().key + '\0';
  }
  at = stored.revision;
  return {};
}

Result<void> BorrowedScan::visit_records(Ino ino, const meta::RangeReply& page, bool may_repeat) {
  for (const meta::KeyValue& stored : page.kvs) {
    ETCFS_TRY(auto extents, meta::decode_extents(stored.value));
    ETCFS_CHECK(visit({ino, std::move(extents), may_repeat}));
  }
  return {};
}

Result<void> BorrowedScan::visit(BorrowedRecord record) {
  ++records_;
  scanned_ += 1 + record.extents.size();
  if (pacer_.step(1 + record.extents.size()))
    ETCFS_CHECK(task_.report("reading records", records_));
  std::erase_if(record.extents, [](const meta::Extent& e) { return !e.borrowed(); });
  return record.extents.empty() ? Result<void>() : visit_(record);
}

}  // namespace etcfs::fs
