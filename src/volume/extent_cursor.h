// ExtentCursor finds the extents of one file of a manifest. It holds one record at a time.
#pragma once

#include "volume/manifest.h"

namespace etcfs::volume {

// All functions may block, and return kCorrupt for damage. Drop the cursor after an error.
class ExtentCursor {
 public:
  // `stored` is the file's inode as the manifest stores it, and must outlive the cursor.
  ExtentCursor(Manifest& manifest, Ino ino, const meta::Inode& stored)
      : manifest_(manifest), ino_(ino), stored_(stored) {}

  // The first extent that ends after the block, or null. It is valid until the next call.
  Result<const meta::Extent*> find(std::uint64_t block);

  // Calls `Result<void> visit(const meta::Extent&)` for all extents in order, and yields regularly.
  template <class Visit>
  Result<void> for_each(const Visit& visit) {
    for (std::uint64_t block = 0;;) {
      ETCFS_TRY(const meta::Extent* extent, find(block));
      if (!extent) return {};
      block = extent->file_end();
      ETCFS_CHECK(visit(*extent));
      pacer_.step();
    }
  }

 private:
  Result<void> seek(std::uint64_t block);
  Result<bool> advance();

  Manifest& manifest_;
  const Ino ino_;
  const meta::Inode& stored_;
  Manifest::ExtentRecordRef record_;
  std::uint64_t lowest_ = 0;  // no earlier record has an extent that ends after this block
  std::size_t index_ = 0;     // in the record, of the last result
  rt::Pacer pacer_;
};

}  // namespace etcfs::volume
