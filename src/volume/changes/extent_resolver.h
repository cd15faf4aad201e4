// ExtentResolver produces the extents of the files that result from a table of changes.
#pragma once

#include "volume/changes/applier.h"
#include "volume/extent_cursor.h"

namespace etcfs::volume {

// Both functions visit a file's extents in order, block, and return kCorrupt for invalid changes.
class ExtentResolver {
 public:
  using Visitor = std::function<Result<bool>(meta::Extent)>;  // returns whether to continue
  explicit ExtentResolver(const ChangeSource& source) : source_(source) {}

  Result<void> visit_kept(Ino in_base, const Visitor& visit);
  // `key` is that of the inode `file` in the changes.
  Result<void> visit_changed(Ino file, const std::string& key, const Visitor& visit);

 private:
  Result<void> open_lender(Ino ino);
  Result<const meta::Extent*> find(bool in_lender, std::uint64_t block);
  Result<bool> place(Ino file, const meta::Extent& piece, const Visitor& visit);

  const ChangeSource& source_;
  // The file of the base that was used last. It has no cursor if it does not exist.
  Ino lender_;
  meta::Inode lender_inode_;
  std::optional<ExtentCursor> lent_;
};

}  // namespace etcfs::volume
