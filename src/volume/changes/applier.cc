#include "volume/changes/applier.h"

#include "volume/changes/extent_resolver.h"
#include "volume/changes/record_cursor.h"
#include "volume/changes/tree_check.h"
#include "volume/changes/writer.h"
#include "volume/extent_splitter.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kUnitsPerRecord = 4;  // see rt::Pacer

Err bad_changes(std::string_view what) { return Err(Reason::kCorrupt, what); }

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
    ETCFS_CHECK(check_.finish());
    for (const File& file : large_files_) ETCFS_CHECK(add_extent_records(file));
    return std::move(applied_);
  }

 private:
  struct File {
    Ino ino;
    Ino in_base;      // if it is unchanged
    std::string key;  // otherwise, in the changes
  };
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

  Result<void> pace(std::size_t units) {
    return pacer_.step(units) && source_.on_progress ? source_.on_progress(records_)
                                                     : Result<void>();
  }

  Result<void> count_record() {
    ++records_;
    return pace(kUnitsPerRecord);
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
    const std::optional<Ino> ino = keys_.parse_inode(old.key());
    if (!ino) return Reason::kCorrupt;
    ETCFS_TRY(meta::Inode inode, old.inode());
    if (old.has_extent_records()) return add_file({*ino, old.stored_ino()}, inode);
    ETCFS_CHECK(count_inode(*ino, inode));
    for (const meta::Extent& extent : inode.extents) ETCFS_CHECK(claim(extent));
    return out_.add_inode(*ino, inode, old.value());
  }

  Result<void> change_inode(std::string_view key, std::string_view value) {
    if (!pieces_prefix_.empty() && key.starts_with(pieces_prefix_)) return {};
    const std::optional<Ino> ino = keys_.parse_inode(key);
    if (!ino || meta::in_snapshots(*ino)) return bad_changes("an inode number is invalid");
    if (value.empty()) return {};
    ETCFS_TRY(meta::Inode inode, meta::decode_inode(value));
    if (!inode.extents.empty() || inode.external_extents)
      return bad_changes("an inode has extents of its own");
    pieces_prefix_.assign(key) += '/';
    return add_file({.ino = *ino, .key = std::string(key)}, inode);
  }

  Result<void> visit_extents(const File& file, const ExtentResolver::Visitor& visit) {
    return file.key.empty() ? resolver_.visit_kept(file.in_base, visit)
                            : resolver_.visit_changed(file.ino, file.key, visit);
  }

  // The x/ records follow all inodes, so this reads only as far as it takes to tell if there are
  // any.
  Result<void> add_file(File file, meta::Inode& inode) {
    const Ino ino = file.ino;
    inode.extents.clear();
    ETCFS_CHECK(visit_extents(file, [&inode](meta::Extent extent) -> Result<bool> {
      inode.extents.push_back(std::move(extent));
      return inode.extents.size() <= meta::kInlineExtents;
    }));
    ETCFS_CHECK(count_inode(ino, inode));
    inode.external_extents = inode.extents.size() > meta::kInlineExtents;
    if (inode.external_extents) {
      inode.extents.clear();
      large_files_.push_back(std::move(file));
    }
    for (const meta::Extent& extent : inode.extents) ETCFS_CHECK(claim(extent));
    return out_.add_inode(ino, inode);
  }

  Result<void> add_extent_records(const File& file) {
    const auto put = [&](meta::RecordStart start, const std::string& value) -> Result<void> {
      ETCFS_CHECK(count_record());
      return out_.add(meta::extents_key(keys_, file.ino, start), value);
    };
    ExtentSplitter splitter(source_.features, put);
    ETCFS_CHECK(visit_extents(file, [&](meta::Extent extent) -> Result<bool> {
      ETCFS_CHECK(claim(extent));
      ETCFS_CHECK(splitter.add(std::move(extent)));
      return true;
    }));
    meta::Inode unused;  // the readers of a manifest ignore external_blocks
    return splitter.finish(unused);
  }

  Result<void> count_inode(Ino ino, const meta::Inode& inode) {
    ++applied_.usage.inodes;
    return check_.add_inode(ino, inode);
  }

  Result<void> claim(const meta::Extent& extent) {
    const meta::DeviceRange range{extent.device_block, extent.blocks};
    if (applied_.blocks.count(range) != 0) return bad_changes("a block is used twice");
    applied_.blocks.add(range);
    applied_.blocks.add(extent.sum_range());
    applied_.usage.blocks += static_cast<std::int64_t>(extent.blocks);
    return pace(1);
  }

  const ChangeSource& source_;
  ManifestWriter& out_;
  const meta::Keys& keys_;
  ExtentResolver resolver_{source_};
  TreeCheck check_;
  std::string pieces_prefix_;  // of the last changed inode; the resolver reads these records
  std::deque<File> large_files_;
  rt::Pacer pacer_;
  AppliedChanges applied_;
  std::uint64_t records_ = 0;
};

}  // namespace

Result<AppliedChanges> apply_changes(const ChangeSource& source, ManifestWriter& out) {
  return ChangeApplier(source, out).run();
}

}  // namespace etcfs::volume
