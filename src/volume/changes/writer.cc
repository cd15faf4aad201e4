#include "volume/changes/writer.h"

#include <fmt/format.h>

#include <algorithm>

#include "volume/changes/record_cursor.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kPiecesPerRecord = 4096;

// A run of a file's blocks. Without a `source`, `from` counts the blocks of the data that is sent.
// Otherwise it is a file block of that inode in the base.
struct Piece {
  std::uint64_t file_block = 0, blocks = 0;
  Ino source;
  std::uint64_t from = 0;
};

// Finds device blocks in the base. Two snapshots that have the same block have the same bytes.
class BaseBlocks {
 public:
  struct Run {
    std::uint64_t device_block = 0, blocks = 0;
    Ino ino;
    std::uint64_t file_block = 0;
    std::uint64_t end() const { return device_block + blocks; }
  };
  void add(Ino ino, const meta::Inode& inode) {
    for (const meta::Extent& e : inode.extents)
      runs_.push_back({e.device_block, e.blocks, ino, e.file_block});
  }
  void sort() { std::ranges::stable_sort(runs_, {}, &Run::device_block); }
  void clear() { runs_.clear(); }
  // The first run that ends after the block.
  const Run* find(std::uint64_t block) const {
    const auto found = std::ranges::upper_bound(runs_, block, {}, &Run::end);
    return found == runs_.end() ? nullptr : &*found;
  }

 private:
  std::vector<Run> runs_;
};

std::string without_extents(meta::Inode inode) {
  inode.extents = {};
  return meta::encode(inode);
}

VolumeId renumbering(const Manifest* base, const Manifest& manifest, bool cloned) {
  return base && (cloned || base->root() != manifest.root()) ? manifest.root().family()
                                                             : VolumeId{};
}

class ChangeWriter {
 public:
  ChangeWriter(Manifest* base, Manifest& manifest, ByteSink sink, bool cloned)
      : base_{base, renumbering(base, manifest, cloned)},
        manifest_(manifest),
        table_(std::move(sink)) {}

  Result<WrittenChanges> run() {
    // With the same numbers, a block can only be in the same inode.
    if (renumbered()) {
      ETCFS_CHECK(table_.add(kRenumberKey, meta::encode_number(base_.as.v)));
      ETCFS_CHECK(base_.manifest->for_each_inode([this](Ino ino, const meta::Inode& inode) {
        blocks_.add(ino, inode);
        return Result<void>();
      }));
      blocks_.sort();
    }
    ETCFS_CHECK(merge(RecordCursor::Kind::kEntries, &ChangeWriter::compare_entry));
    ETCFS_CHECK(merge(RecordCursor::Kind::kInodes, &ChangeWriter::compare_inode));
    ETCFS_TRY(written_.bytes, table_.finish());
    return std::move(written_);
  }

 private:
  using Compare = Result<void> (ChangeWriter::*)(const RecordCursor* old, const RecordCursor& now);

  bool renumbered() const { return base_.as != VolumeId{}; }

  Result<void> merge(RecordCursor::Kind kind, Compare compare) {
    RecordCursor old(base_, kind), now({&manifest_}, kind);
    ETCFS_CHECK(old.advance());
    ETCFS_CHECK(now.advance());
    while (!old.done() || !now.done()) {
      const int order = old.done() ? 1 : now.done() ? -1 : old.key().compare(now.key());
      if (order < 0) {
        written_.inodes += kind == RecordCursor::Kind::kInodes;
        ETCFS_CHECK(table_.add(old.key(), {}));
      } else {
        ETCFS_CHECK((this->*compare)(order == 0 ? &old : nullptr, now));
        ETCFS_CHECK(now.advance());
      }
      if (order <= 0) ETCFS_CHECK(old.advance());
    }
    return {};
  }

  Result<void> compare_entry(const RecordCursor* old, const RecordCursor& now) {
    if (old && old->value() == now.value()) return {};
    return table_.add(now.key(), now.value());
  }

  Result<void> compare_inode(const RecordCursor* old, const RecordCursor& now) {
    if (old && old->value() == now.value() && !old->has_extent_records() &&
        !now.has_extent_records())
      return {};
    ETCFS_TRY(meta::Inode after, now.inode());
    meta::Inode before;
    if (old) {
      ETCFS_TRY(before, old->inode());
    }
    if (!renumbered()) {
      blocks_.clear();
      if (old) blocks_.add(old->stored_ino(), before);
      blocks_.sort();
    }
    pieces_.clear();
    for (const meta::Extent& extent : after.extents) split(now.stored_ino(), extent);
    const auto in_place = [old](const Piece& piece) {
      return piece.source == old->stored_ino() && piece.from == piece.file_block;
    };
    const bool same_data = old && count_blocks(before.extents) == count_blocks(after.extents) &&
                           std::ranges::all_of(pieces_, in_place);
    const std::string attributes = without_extents(std::move(after));
    if (same_data && without_extents(std::move(before)) == attributes) return {};
    ++written_.inodes;
    ETCFS_CHECK(table_.add(now.key(), attributes));
    return write_pieces(now.key());
  }

  void split(Ino ino, meta::Extent rest) {
    while (rest.blocks > 0) {
      const BaseBlocks::Run* run = blocks_.find(rest.device_block);
      Piece piece{rest.file_block, rest.blocks};
      if (run && run->device_block <= rest.device_block) {
        piece.blocks = std::min(rest.blocks, run->end() - rest.device_block);
        piece.source = run->ino;
        piece.from = run->file_block + (rest.device_block - run->device_block);
      } else {
        if (run) piece.blocks = std::min(rest.blocks, run->device_block - rest.device_block);
        written_.data.emplace_back(ino, rest.slice(rest.file_block, piece.blocks));
        piece.from = std::exchange(written_.data_blocks, written_.data_blocks + piece.blocks);
      }
      add_piece(piece);
      rest = rest.slice(rest.file_block + piece.blocks, rest.blocks - piece.blocks);
    }
  }

  void add_piece(const Piece& piece) {
    if (!pieces_.empty()) {
      Piece& last = pieces_.back();
      if (last.source == piece.source && last.file_block + last.blocks == piece.file_block &&
          last.from + last.blocks == piece.from) {
        last.blocks += piece.blocks;
        return;
      }
    }
    pieces_.push_back(piece);
  }

  // Each record refers to at most one inode of the base.
  Result<void> write_pieces(const std::string& inode_key) {
    std::uint64_t part = 0;
    for (auto piece = pieces_.begin(); piece != pieces_.end();) {
      std::vector<meta::Extent> extents;
      Ino source;
      for (; piece != pieces_.end() && extents.size() < kPiecesPerRecord; ++piece) {
        const bool kept = piece->source != Ino{};
        if (kept && source != Ino{} && source != piece->source) break;
        if (kept) source = piece->source;
        extents.push_back(
            {piece->file_block, piece->from, piece->blocks, kept ? meta::Extent::kBorrowed : 0});
      }
      ETCFS_CHECK(table_.add(fmt::format("{}/{:08x}/{:x}", inode_key, part++, source.v),
                             meta::encode_extents(extents)));
    }
    return {};
  }

  const NumberedTree base_;
  Manifest& manifest_;
  TableWriter table_;
  BaseBlocks blocks_;
  std::vector<Piece> pieces_;  // of the current inode
  WrittenChanges written_;
};

}  // namespace

Result<WrittenChanges> write_changes(Manifest* base, Manifest& manifest, ByteSink sink,
                                     bool cloned) {
  return ChangeWriter(base, manifest, std::move(sink), cloned).run();
}

}  // namespace etcfs::volume
