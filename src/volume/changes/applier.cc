#include "volume/changes/applier.h"

#include <algorithm>
#include <charconv>

#include "volume/changes/record_cursor.h"
#include "volume/changes/tree_check.h"
#include "volume/changes/writer.h"

namespace etcfs::volume {
namespace {

constexpr std::uint64_t kRecordsPerProgress = 512;

Err bad_changes(std::string_view what) { return Err(Reason::kCorrupt, what); }

// Appends the extents that have the blocks of `piece`, which are file blocks of `from`.
Result<void> place_piece(const meta::Extent& piece, std::span<const meta::Extent> from,
                         std::vector<meta::Extent>& out) {
  if (piece.unwritten() || (!out.empty() && piece.file_block < out.back().file_end()))
    return bad_changes("the extents of a file are invalid");
  auto next = std::ranges::upper_bound(from, piece.device_block, {}, &meta::Extent::file_end);
  for (std::uint64_t done = 0; done < piece.blocks; ++next) {
    const std::uint64_t at = piece.device_block + done;
    if (next == from.end() || next->file_block > at)
      return bad_changes("a file refers to data that is missing");
    const std::uint64_t blocks = std::min(piece.blocks - done, next->file_end() - at);
    meta::Extent& placed = out.emplace_back(next->slice(at, blocks));
    placed.file_block = piece.file_block + done;
    placed.flags = 0;
    done += blocks;
  }
  return {};
}

class ChangeApplier {
 public:
  ChangeApplier(const ChangeSource& source, ManifestWriter& out)
      : source_(source), out_(out), keys_(manifest_keys()) {}

  Result<AppliedChanges> run() {
    NumberedTree base{source_.base};
    if (source_.changes) {
      ETCFS_TRY(const auto number, source_.changes->find(kRenumberKey));
      ETCFS_TRY(base.as.v, meta::decode_number(number.value_or("")));
    }
    ETCFS_CHECK(merge({base, RecordCursor::Kind::kEntries}, "d", &ChangeApplier::keep_entry,
                      &ChangeApplier::change_entry));
    ETCFS_CHECK(merge({base, RecordCursor::Kind::kInodes}, "i", &ChangeApplier::keep_inode,
                      &ChangeApplier::change_inode));
    ETCFS_CHECK(end_changed_inode());
    ETCFS_CHECK(check_.finish());
    for (const auto& [key, value] : extent_records_) {
      ETCFS_CHECK(count_record());
      ETCFS_CHECK(out_.add(key, value));
    }
    return std::move(applied_);
  }

 private:
  using Keep = Result<void> (ChangeApplier::*)(const RecordCursor& old);
  using Change = Result<void> (ChangeApplier::*)(std::string_view key, std::string_view value);

  Result<void> merge(RecordCursor old, std::string_view kind, Keep keep, Change change) {
    const auto keep_before = [&](std::string_view key) -> Result<void> {
      while (!old.done() && old.key() <= key) {
        ETCFS_CHECK(count_record());
        if (old.key() != key) ETCFS_CHECK((this->*keep)(old));
        ETCFS_CHECK(old.advance());
      }
      return {};
    };
    const auto apply = [&](const TableReader::Record& record) -> Result<bool> {
      ETCFS_CHECK(keep_before(record.key));
      ETCFS_CHECK(count_record());
      ETCFS_CHECK((this->*change)(record.key, record.value));
      return true;
    };
    ETCFS_CHECK(old.advance());
    if (source_.changes) ETCFS_CHECK(source_.changes->scan(keys_.all(kind), apply));
    return keep_before(keys_.all(kind) + '~');
  }

  Result<void> count_record() {
    if (++records_ % kRecordsPerProgress != 0 || !source_.on_progress) return {};
    return source_.on_progress(records_);
  }

  Result<void> keep_entry(const RecordCursor& old) { return change_entry(old.key(), old.value()); }

  Result<void> change_entry(std::string_view key, std::string_view value) {
    if (value.empty()) return {};
    const auto place = keys_.parse_dirent(key);
    if (!place) return bad_changes("a name is invalid");
    ETCFS_TRY(const meta::Dirent dirent, meta::decode_dirent(value));
    ETCFS_CHECK(check_.add_entry(place->directory, place->name, dirent));
    return out_.add(key, value);
  }

  Result<void> keep_inode(const RecordCursor& old) {
    ETCFS_CHECK(end_changed_inode());
    const std::optional<Ino> ino = keys_.parse_inode(old.key());
    if (!ino) return Reason::kCorrupt;
    ETCFS_TRY(meta::Inode inode, old.inode());
    return add_inode(*ino, inode, old.has_extent_records() ? std::string_view() : old.value());
  }

  Result<void> change_inode(std::string_view key, std::string_view value) {
    if (changed_ && key.starts_with(changed_->key + '/')) return add_pieces(key, value);
    ETCFS_CHECK(end_changed_inode());
    const std::optional<Ino> ino = keys_.parse_inode(key);
    if (!ino || meta::in_snapshots(*ino)) return bad_changes("an inode number is invalid");
    if (value.empty()) return {};
    ETCFS_TRY(meta::Inode inode, meta::decode_inode(value));
    if (!inode.extents.empty() || inode.external_extents)
      return bad_changes("an inode has extents of its own");
    changed_ = Changed{std::string(key), *ino, std::move(inode)};
    return {};
  }

  Result<void> add_pieces(std::string_view key, std::string_view value) {
    const std::string_view digits = key.substr(key.rfind('/') + 1);
    Ino source;
    if (std::from_chars(digits.begin(), digits.end(), source.v, 16).ec != std::errc())
      return bad_changes("an inode number is invalid");
    if (source != Ino{} && source != lender_ && source_.base) {
      ETCFS_TRY(auto inode, source_.base->inode(source));
      lender_ = source;
      lent_ = inode ? std::move(inode->extents) : std::vector<meta::Extent>();
    }
    ETCFS_TRY(const auto pieces, meta::decode_extents(value));
    for (const meta::Extent& piece : pieces) {
      if (piece.borrowed() && source == Ino{}) return bad_changes("an extent has no source");
      ETCFS_CHECK(place_piece(piece,
                              piece.borrowed() ? std::span(std::as_const(lent_)) : source_.data,
                              changed_->inode.extents));
    }
    return {};
  }

  Result<void> end_changed_inode() {
    if (!changed_) return {};
    Changed changed = *std::exchange(changed_, std::nullopt);
    return add_inode(changed.ino, changed.inode, {});
  }

  // `stored` is the encoded inode, if that is at hand.
  Result<void> add_inode(Ino ino, meta::Inode& inode, std::string_view stored) {
    ETCFS_CHECK(check_.add_inode(ino, inode));
    ++applied_.usage.inodes;
    for (const meta::Extent& extent : inode.extents) {
      const meta::DeviceRange range{extent.device_block, extent.blocks};
      if (applied_.blocks.count(range) != 0) return bad_changes("a block is used twice");
      applied_.blocks.add(range);
      applied_.blocks.add(extent.sum_range());
      applied_.usage.blocks += static_cast<std::int64_t>(extent.blocks);
    }
    if (!stored.empty()) return out_.add_inode(ino, inode, stored);
    for (auto& [start, value] : split_extents(inode))
      extent_records_.emplace_back(meta::extents_key(keys_, ino, start), std::move(value));
    return out_.add_inode(ino, inode);
  }

  // An inode whose extents may still follow.
  struct Changed {
    std::string key;
    Ino ino;
    meta::Inode inode;
  };

  const ChangeSource& source_;
  ManifestWriter& out_;
  const meta::Keys& keys_;
  TreeCheck check_;
  std::optional<Changed> changed_;
  Ino lender_;  // an inode of the base, and its extents
  std::vector<meta::Extent> lent_;
  std::vector<std::pair<std::string, std::string>> extent_records_;
  AppliedChanges applied_;
  std::uint64_t records_ = 0;
};

}  // namespace

Result<AppliedChanges> apply_changes(const ChangeSource& source, ManifestWriter& out) {
  return ChangeApplier(source, out).run();
}

}  // namespace etcfs::volume
