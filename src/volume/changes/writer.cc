#include "volume/changes/writer.h"

#include <fmt/format.h>

#include <algorithm>

#include "volume/changes/record_cursor.h"
#include "volume/extent_cursor.h"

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

void append_piece(std::vector<Piece>& pieces, const Piece& piece) {
  if (!pieces.empty()) {
    Piece& last = pieces.back();
    if (last.source == piece.source && last.file_block + last.blocks == piece.file_block &&
        last.from + last.blocks == piece.from) {
      last.blocks += piece.blocks;
      return;
    }
  }
  pieces.push_back(piece);
}

// The extents of two versions of a file. Most are in both, and need no search by device block.
struct ExtentDifference {
  std::vector<Piece> common;
  std::vector<meta::Extent> removed, added;
};

Result<ExtentDifference> compare_extents(Ino in_base, ExtentCursor before, ExtentCursor after) {
  ExtentDifference found;
  ETCFS_TRY(const meta::Extent* old, before.find(0));
  ETCFS_TRY(const meta::Extent* now, after.find(0));
  while (old || now) {
    const bool same = old && now && old->file_block == now->file_block &&
                      old->device_block == now->device_block && old->blocks == now->blocks;
    const bool take_old = old && (!now || old->file_block <= now->file_block);
    if (same)
      append_piece(found.common, {now->file_block, now->blocks, in_base, now->file_block});
    else if (take_old)
      found.removed.push_back(*old);
    else
      found.added.push_back(*now);
    if (take_old) {
      ETCFS_TRY(old, before.find(old->file_end()));
    }
    if (same || !take_old) {
      ETCFS_TRY(now, after.find(now->file_end()));
    }
  }
  return found;
}

// Finds device blocks in the base. Two snapshots that have the same block have the same bytes.
class BaseBlocks {
 public:
  struct Run {
    std::uint64_t device_block = 0, blocks = 0;
    Ino ino;
    std::uint64_t file_block = 0;
    std::uint64_t end() const { return device_block + blocks; }
  };
  void add(Ino ino, const meta::Extent& e) {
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
  inode.external_extents = false;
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
      ETCFS_CHECK(base_.manifest->for_each_stored_inode([this](Ino ino, const meta::Inode& inode) {
        return ExtentCursor(*base_.manifest, ino, inode).for_each([&](const meta::Extent& extent) {
          blocks_.add(ino, extent);
          return Result<void>();
        });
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
    // A new file's `before` is empty, so its cursor reads no manifest.
    const Ino in_base = old ? old->stored_ino() : Ino{};
    ETCFS_TRY(const ExtentDifference difference,
              compare_extents(in_base, {old ? *base_.manifest : manifest_, in_base, before},
                              {manifest_, now.stored_ino(), after}));
    if (!renumbered()) {
      blocks_.clear();
      for (const meta::Extent& extent : difference.removed) blocks_.add(in_base, extent);
      blocks_.sort();
    }
    make_pieces(now.stored_ino(), difference);
    const auto in_place = [old](const Piece& piece) {
      return piece.source == old->stored_ino() && piece.from == piece.file_block;
    };
    const bool same_data = old &&
                           count_blocks(difference.removed) == count_blocks(difference.added) &&
                           std::ranges::all_of(pieces_, in_place);
    const std::string attributes = without_extents(std::move(after));
    if (same_data && without_extents(std::move(before)) == attributes) return {};
    ++written_.inodes;
    ETCFS_CHECK(table_.add(now.key(), attributes));
    return write_pieces(now.key());
  }

  void make_pieces(Ino ino, const ExtentDifference& difference) {
    pieces_.clear();
    auto added = difference.added.begin();
    const auto add_before = [&](std::uint64_t block) {
      for (; added != difference.added.end() && added->file_block < block; ++added)
        split(ino, *added);
    };
    for (const Piece& piece : difference.common) {
      add_before(piece.file_block);
      append_piece(pieces_, piece);
    }
    add_before(UINT64_MAX);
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
      append_piece(pieces_, piece);
      rest = rest.slice(rest.file_block + piece.blocks, rest.blocks - piece.blocks);
    }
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
