#include "volume/changes/extent_resolver.h"

#include <algorithm>
#include <charconv>

namespace etcfs::volume {

Result<void> ExtentResolver::open_lender(Ino ino) {
  if (ino == lender_ || !source_.base) return {};
  ETCFS_TRY(auto inode, source_.base->stored_inode(ino));
  lender_ = ino;
  lent_.reset();
  if (!inode) return {};
  lender_inode_ = std::move(*inode);
  lent_.emplace(*source_.base, ino, lender_inode_);
  return {};
}

// The first extent of the lender or of the data that ends after the block, or null.
Result<const meta::Extent*> ExtentResolver::find(bool in_lender, std::uint64_t block) {
  constexpr const meta::Extent* kNone = nullptr;
  if (in_lender) return lent_ ? lent_->find(block) : kNone;
  const auto found = std::ranges::upper_bound(source_.data, block, {}, &meta::Extent::file_end);
  return found == source_.data.end() ? kNone : &*found;
}

// A piece's device blocks are file blocks of its source.
Result<bool> ExtentResolver::place(Ino file, const meta::Extent& piece, const Visitor& visit) {
  bool more = true;
  for (std::uint64_t done = 0; more && done < piece.blocks;) {
    const std::uint64_t at = piece.device_block + done;
    ETCFS_TRY(const meta::Extent* from, find(piece.borrowed(), at));
    if (!from || from->file_block > at)
      return Err(Reason::kCorrupt, "a file refers to data that is missing");
    meta::Extent placed = from->slice(at, std::min(piece.blocks - done, from->file_end() - at));
    placed.file_block = piece.file_block + done;
    placed.flags = 0;
    done += placed.blocks;
    if (piece.borrowed() || !source_.sums) {
      ETCFS_TRY(more, visit(std::move(placed)));
      continue;
    }
    ETCFS_TRY(auto parts, source_.sums->separate(file, placed));
    for (auto part = parts.begin(); more && part != parts.end(); ++part) {
      ETCFS_TRY(more, visit(std::move(*part)));
    }
  }
  return more;
}

Result<void> ExtentResolver::visit_kept(Ino in_base, const Visitor& visit) {
  ETCFS_CHECK(open_lender(in_base));
  if (!lent_) return Reason::kCorrupt;
  for (std::uint64_t block = 0;;) {
    ETCFS_TRY(const meta::Extent* extent, lent_->find(block));
    if (!extent) return {};
    block = extent->file_end();
    ETCFS_TRY(const bool more, visit(*extent));
    if (!more) return {};
  }
}

Result<void> ExtentResolver::visit_changed(Ino file, const std::string& key, const Visitor& visit) {
  std::uint64_t end = 0;  // of the last piece
  return source_.changes->scan(key + '/', [&](const TableReader::Record& record) -> Result<bool> {
    const std::string_view digits = record.key.substr(record.key.rfind('/') + 1);
    Ino source;
    if (std::from_chars(digits.begin(), digits.end(), source.v, 16).ec != std::errc())
      return Err(Reason::kCorrupt, "an inode number is invalid");
    if (source != Ino{}) ETCFS_CHECK(open_lender(source));
    ETCFS_TRY(const auto pieces, meta::decode_extents(record.value));
    for (const meta::Extent& piece : pieces) {
      if (piece.borrowed() && source == Ino{})
        return Err(Reason::kCorrupt, "an extent has no source");
      if (piece.unwritten() || piece.file_block < std::exchange(end, piece.file_end()))
        return Err(Reason::kCorrupt, "the extents of a file are invalid");
      ETCFS_TRY(const bool more, place(file, piece, visit));
      if (!more) return false;
    }
    return true;
  });
}

}  // namespace etcfs::volume
