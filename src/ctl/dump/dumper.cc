#include "ctl/dump/dumper.h"

#include <dirent.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <deque>
#include <set>
#include <unordered_map>
#include <variant>

#include "base/text.h"
#include "block/extent_reader.h"
#include "rt/rt.h"
#include "volume/tree_walk.h"

namespace etcfs::ctl::dump {
namespace {

using volume::Manifest;

// What a member without data adds to the stream.
constexpr std::uint64_t kMemberBytes = 3 * kTarBlock;

// Reads the data of many members at once, and passes everything to the writer in its order.
class ReadAhead {
 public:
  ReadAhead(block::Device& device, StreamWriter& writer) : reader_(device), writer_(writer) {}

  Result<void> add(Change change) {
    const std::size_t bytes = kTarBlock + change.path.size();
    return add_item(std::move(change), bytes);
  }

  // `extents` hold the member's data, and may reach beyond its size.
  Result<void> add(Member member, std::span<const meta::Extent> extents = {}) {
    const std::uint64_t size = member.inode.size;
    for (const meta::Extent& extent : extents) {
      const std::uint64_t offset = extent.file_block << kBlockShift;
      member.data.push_back({offset, std::min(extent.blocks << kBlockShift, size - offset)});
    }
    std::size_t bytes = kMemberBytes + member.path.size() + member.link_target.size();
    for (const auto& [name, value] : member.inode.xattrs) bytes += name.size() + value.size();
    ETCFS_CHECK(add_item(std::move(member), bytes));
    for (const meta::Extent& extent : extents)
      for (std::uint64_t done = 0; done < extent.blocks; done += kReadBlocks) {
        const std::uint64_t offset = (extent.file_block + done) << kBlockShift;
        const std::uint64_t length =
            std::min(std::min(extent.blocks - done, kReadBlocks) << kBlockShift, size - offset);
        const meta::Extent part = extent.slice(extent.file_block + done, blocks_of(length));
        ETCFS_CHECK(add_item(Piece{part, length}, part.blocks << kBlockShift));
      }
    return {};
  }

  Result<void> flush() {
    start_reads();
    while (!reading_.empty()) ETCFS_CHECK(write_oldest());
    return {};
  }

  std::function<Result<void>()> after_batch;
  std::uint64_t data_bytes = 0;  // written so far

 private:
  static constexpr std::uint64_t kReadBlocks = kMiB / kBlockBytes;
  static constexpr block::ExtentGroup::Limits kLimits{.gap_blocks = 4,
                                                      .request_blocks = kReadBlocks};
  static constexpr std::size_t kBatchBytes = 8 * kMiB, kBatchesAhead = 2, kReaders = 16;

  struct Piece {
    meta::Extent extent;
    std::uint64_t length = 0;  // in bytes
    std::size_t request = 0;   // its index in Batch::requests
  };
  using Item = std::variant<Change, Member, Piece>;
  struct Batch {
    ~Batch() { readers.wait(); }
    std::vector<Item> items;
    std::size_t bytes = 0;
    std::vector<meta::DeviceRange> requests;
    std::vector<block::ExtentGroup> groups;  // what each request has read
    std::set<meta::SumBlock> sum_blocks;     // still to be loaded
    std::size_t next_read = 0;
    Result<void> result;
    rt::Group readers{rt::Runtime::current(), "dump"};
  };

  Result<void> add_item(Item item, std::size_t bytes) {
    filling_->items.push_back(std::move(item));
    filling_->bytes += bytes;
    if (filling_->bytes < kBatchBytes) return {};
    start_reads();
    return reading_.size() > kBatchesAhead ? write_oldest() : Result<void>();
  }

  void start_reads() {
    Batch& batch = *reading_.emplace_back(std::exchange(filling_, std::make_unique<Batch>()));
    std::vector<Piece*> pieces;
    for (Item& item : batch.items)
      if (auto* piece = std::get_if<Piece>(&item)) pieces.push_back(piece);
    std::ranges::sort(pieces, {}, [](const Piece* piece) { return piece->extent.device_block; });
    for (Piece* piece : pieces) {
      piece->request = block::ExtentGroup::plan(batch.requests, piece->extent, kLimits);
      if (piece->extent.sums.in_block()) batch.sum_blocks.insert(piece->extent.sums.block());
    }
    batch.groups.resize(batch.requests.size());
    for (std::size_t i = 0; i < std::min(kReaders, batch.requests.size()); ++i)
      batch.readers.spawn([this, &batch] { run_reads(batch); });
    rt::yield_to_all();
  }

  void run_reads(Batch& batch) {
    while (!batch.sum_blocks.empty())  // write_oldest() reports an error
      (void)reader_.load_sums(batch.sum_blocks.extract(batch.sum_blocks.begin()).value());
    while (batch.result && batch.next_read < batch.requests.size()) {
      const std::size_t i = batch.next_read++;
      Result<block::ExtentGroup> done = reader_.read_group(batch.requests[i]);
      if (done)
        batch.groups[i] = std::move(*done);
      else if (batch.result)
        batch.result = invalid("cannot read block " + std::to_string(batch.requests[i].block) +
                               " of the device: " + std::string(reason_text(done.error())));
    }
  }

  Result<void> write_oldest() {
    Batch& batch = *reading_.front();
    batch.readers.wait();
    ETCFS_CHECK(batch.result);
    for (const Item& item : batch.items) {
      if (const auto* change = std::get_if<Change>(&item)) {
        ETCFS_CHECK(writer_.add(*change));
      } else if (const auto* member = std::get_if<Member>(&item)) {
        ETCFS_CHECK(writer_.add(*member));
        path_ = member->path;
      } else {
        const auto& piece = std::get<Piece>(item);
        const auto data = reader_.data_of(batch.groups[piece.request], piece.extent);
        if (!data) return data.failure().context("cannot read " + in_quotes(path_));
        ETCFS_CHECK(writer_.add_data(piece.extent.file_block << kBlockShift,
                                     {reinterpret_cast<const char*>(data->data()), piece.length}));
        data_bytes += piece.length;
      }
    }
    reading_.pop_front();
    return after_batch();
  }

  const block::ExtentReader reader_;
  StreamWriter& writer_;
  std::string path_;  // of the member that is being written
  std::unique_ptr<Batch> filling_ = std::make_unique<Batch>();
  std::deque<std::unique_ptr<Batch>> reading_;
};

using Entry = volume::WalkEntry;

struct Place {
  volume::WalkPrefix directory;
  std::string name;
  std::string path() const { return *directory + name; }
};

// Drops the extents that hold no data.
void keep_written(meta::Inode& inode) {
  const std::uint64_t end = blocks_of(inode.size);
  std::erase_if(inode.extents, [end](const meta::Extent& extent) {
    return extent.unwritten() || extent.file_block >= end;
  });
  if (inode.extents.empty() || inode.extents.back().file_end() <= end) return;
  meta::Extent& last = inode.extents.back();
  last = last.slice(last.file_block, end - last.file_block);
}

bool same_attributes(const meta::Inode& a, const meta::Inode& b) {
  const auto fields = [](const meta::Inode& i) {
    return std::tie(i.mode, i.uid, i.gid, i.size, i.atime, i.mtime, i.flags, i.xattrs);
  };
  return fields(a) == fields(b);
}

struct Difference {
  std::vector<meta::Extent> changed;
  std::vector<Change> kept;
  bool keeps_all = false;
};

// A block that both snapshots map to the same place has the same bytes.
Difference compare_data(const meta::Inode& before, const meta::Inode& after) {
  // In the base, the bytes after the end of the file are undefined.
  const std::uint64_t limit = after.size > before.size ? before.size >> kBlockShift : UINT64_MAX;
  Difference result;
  std::uint64_t lost = 0;
  for (const meta::Extent& old : before.extents) lost += old.blocks;
  for (const meta::Extent& extent : after.extents) {
    std::uint64_t next = extent.file_block;
    const auto changed_up_to = [&](std::uint64_t end) {
      if (next < end) result.changed.push_back(extent.slice(next, end - next));
    };
    auto old = std::ranges::upper_bound(before.extents, next, {}, &meta::Extent::file_end);
    for (; old != before.extents.end() && old->file_block < extent.file_end(); ++old) {
      const std::uint64_t first = std::max(old->file_block, extent.file_block);
      const std::uint64_t end = std::min({old->file_end(), extent.file_end(), limit});
      if (first >= end ||
          old->device_block - old->file_block != extent.device_block - extent.file_block)
        continue;
      changed_up_to(first);
      if (result.kept.empty() || result.kept.back().number + result.kept.back().blocks != first)
        result.kept.push_back({.kind = Change::kKeep, .number = first});
      result.kept.back().blocks += end - first;
      lost -= end - first;
      next = end;
    }
    changed_up_to(extent.file_end());
  }
  result.keeps_all = lost == 0;
  return result;
}

class Dumper {
 public:
  Dumper(const DumpSource& source, StreamWriter& writer)
      : source_(source),
        snapshot_(source.snapshot),
        base_(source.base),
        writer_(writer),
        output_(source.device, writer) {}

  Result<DumpTotals> run() {
    Header header = source_.header;
    std::uint64_t bytes = 0;
    ETCFS_CHECK(snapshot_.for_each_inode([&](Ino, meta::Inode inode) -> Result<void> {
      if (source_.volume != VolumeId{} && inode.volume != source_.volume) return {};
      if (S_ISSOCK(inode.mode)) return ++totals_.skipped_sockets, Result<void>();
      keep_written(inode);
      header.usage.inodes += 1;
      for (const meta::Extent& extent : inode.extents)
        header.usage.blocks += static_cast<std::int64_t>(extent.blocks);
      return {};
    }));
    if (!base_)
      bytes = static_cast<std::uint64_t>(header.usage.blocks) * kBlockBytes +
              static_cast<std::uint64_t>(header.usage.inodes) * kMemberBytes;
    output_.after_batch = [this, bytes] {
      return source_.on_progress(output_.data_bytes + totals_.members * kMemberBytes, bytes);
    };
    ETCFS_CHECK(writer_.begin(header));
    if (base_ && !renumbered()) ETCFS_CHECK(hold_moved_inodes());
    ETCFS_CHECK(walk(snapshot_, &Dumper::dump_directory, &Dumper::dump_file));
    ETCFS_CHECK(output_.flush());
    // A restore would refuse the stream, so it must not replace an earlier dump.
    if (reached_ != header.usage.inodes)
      return invalid(
          fmt::format("the volume is damaged: it has {} inodes, but its entries lead to {}; run "
                      "etcfsctl check",
                      header.usage.inodes, reached_));
    totals_.data_bytes = output_.data_bytes;
    return totals_;
  }

 private:
  using Visit = Result<void> (Dumper::*)(const Place&, const Entry&);

  // An inode of the base that has a new entry.
  struct Moved {
    Ino ino;
    std::uint64_t number = kNotHeld;
  };
  static constexpr std::uint64_t kNotHeld = UINT64_MAX;

  // A file with several links, some of which are still to come.
  struct Linked {
    Place first;
    std::uint32_t links_left = 0;
  };

  // A received snapshot has the numbers of another filesystem, so one number may mean two inodes.
  // That only makes the dump larger, if an update can turn the one into the other.
  Result<bool> can_update(Ino ino) const {
    ETCFS_TRY(const auto before, base_->inode(ino));
    ETCFS_TRY(const auto after, snapshot_.inode(ino));
    return before && after && (before->mode & S_IFMT) == (after->mode & S_IFMT) &&
           before->symlink == after->symlink && before->rdev == after->rdev;
  }
  bool renumbered() const { return base_->root() != snapshot_.root(); }

  Result<bool> has_entry(Manifest& manifest, const Manifest::Entry& entry) const {
    if (renumbered()) return false;
    ETCFS_TRY(const auto found, manifest.entry(entry.directory, entry.name));
    return is_same_entry(entry.dirent, found);
  }

  Result<bool> is_same_entry(const meta::Dirent& own,
                             const std::optional<meta::Dirent>& found) const {
    if (!found || found->ino != own.ino || found->type != own.type) return false;
    return own.type == DT_REG || own.type == DT_DIR ? Result<bool>(true) : can_update(own.ino);
  }

  // Visits each directory, then its files, and then its subdirectories.
  Result<void> walk(Manifest& manifest, Visit on_directory, Visit on_file) {
    const Ino root = source_.volume == VolumeId{} ? manifest.root() : Ino(source_.volume, 0);
    const bool compares = base_ && &manifest == &snapshot_ && !renumbered();
    const auto visit = [&](const volume::WalkPrefix& prefix, const Entry& entry) -> Result<Ino> {
      if (entry.dirent.type == DT_SOCK) return Ino{};
      if (prefix->size() + entry.name.size() > kMaxPathBytes)
        return invalid("a path below " + in_quotes(*prefix) + " is longer than 256 KiB");
      if (entry.dirent.type != DT_DIR) ETCFS_CHECK((this->*on_file)({prefix, entry.name}, entry));
      return compares ? entry.dirent.ino : Ino{};
    };
    const auto enter = [&](const volume::WalkPrefix& prefix, const Entry& entry) {
      return (this->*on_directory)({prefix, entry.name}, entry);
    };
    return volume::walk_tree({manifest, root, base_, compares ? root : Ino{}, visit, enter});
  }

  Result<void> hold_moved_inodes() {
    std::vector<Ino> added;
    ETCFS_CHECK(snapshot_.for_each_entry([&](const Manifest::Entry& entry) -> Result<bool> {
      ETCFS_TRY(const bool unchanged, has_entry(*base_, entry));
      if (!unchanged && entry.dirent.type != DT_SOCK) added.push_back(entry.dirent.ino);
      return true;
    }));
    std::ranges::sort(added);
    added.erase(std::unique(added.begin(), added.end()), added.end());
    for (const Ino ino : added) {
      ETCFS_TRY(const bool in_base, can_update(ino));
      if (in_base) moved_.push_back({ino});
    }
    return moved_.empty() ? Result<void>() : walk(*base_, &Dumper::hold, &Dumper::hold);
  }

  Moved* find_moved(Ino ino) {
    const auto found = std::ranges::lower_bound(moved_, ino, {}, &Moved::ino);
    return found != moved_.end() && found->ino == ino ? &*found : nullptr;
  }

  Result<void> hold(const Place& place, const Entry& entry) {
    Moved* moved = find_moved(entry.dirent.ino);
    if (!moved || moved->number != kNotHeld) return {};
    moved->number = held_++;
    return output_.add(Change{Change::kHold, place.path()});
  }

  // A rollback gives all inodes new numbers. Only the root then has a counterpart in the base.
  Ino in_base(Ino ino) const { return ino == snapshot_.root() ? base_->root() : ino; }

  // Gives an inode of the base its new entry, if it has one here. Returns the base's inode.
  Result<std::optional<meta::Inode>> link_to_base(const Place& place, const Entry& entry) {
    if (!base_) return std::optional<meta::Inode>();
    ETCFS_TRY(const bool same, is_same_entry(entry.dirent, entry.other));
    if (!same && !entry.name.empty()) {
      const Moved* moved = find_moved(entry.dirent.ino);
      if (!moved) return std::optional<meta::Inode>();
      if (moved->number == kNotHeld) return Reason::kCorrupt;
      ETCFS_CHECK(output_.add(Change{Change::kLink, place.path(), moved->number}));
    }
    ETCFS_TRY(meta::Inode before, load(*base_, in_base(entry.dirent.ino)));
    return std::optional(std::move(before));
  }

  static Result<meta::Inode> load(Manifest& manifest, Ino ino) {
    ETCFS_TRY(auto inode, manifest.inode(ino));
    if (!inode) return Reason::kCorrupt;
    keep_written(*inode);
    return std::move(*inode);
  }

  Result<void> add_member(Member member, std::span<const meta::Extent> extents = {}) {
    ++totals_.members;
    return output_.add(std::move(member), extents);
  }

  Result<void> dump_directory(const Place& place, const Entry& entry) {
    ETCFS_TRY(const auto before, link_to_base(place, entry));
    ETCFS_TRY(meta::Inode inode, load(snapshot_, entry.dirent.ino));
    const std::string path = place.path();
    ++reached_;
    if (!before || path.empty() || !same_attributes(*before, inode))
      ETCFS_CHECK(add_member({.path = path, .inode = std::move(inode)}));
    if (!before) return {};
    const std::string prefix = path.empty() ? path : path + '/';
    return base_->list(in_base(entry.dirent.ino), [&](const Manifest::Entry& old) -> Result<bool> {
      ETCFS_TRY(const bool remains, has_entry(snapshot_, old));
      if (!remains && old.dirent.type != DT_SOCK)
        ETCFS_CHECK(output_.add(Change{Change::kRemove, prefix + std::string(old.name)}));
      return true;
    });
  }

  Result<void> dump_file(const Place& place, const Entry& entry) {
    const Ino ino = entry.dirent.ino;
    ETCFS_TRY(const auto before, link_to_base(place, entry));
    ETCFS_TRY(meta::Inode inode, load(snapshot_, ino));
    Member member{.path = place.path()};
    if (const auto linked = linked_.find(ino); linked != linked_.end()) {
      member.link_target = linked->second.first.path();
      if (--linked->second.links_left == 0) linked_.erase(linked);
      if (before) return {};
      member.inode = {.mode = S_IFREG | (inode.mode & ALLPERMS),
                      .uid = inode.uid,
                      .gid = inode.gid,
                      .mtime = inode.mtime};
      return add_member(std::move(member));
    }
    ++reached_;
    if (inode.nlink > 1) linked_.emplace(ino, Linked{place, inode.nlink - 1});
    if (before) {
      Difference difference = compare_data(*before, inode);
      if (difference.keeps_all && difference.changed.empty() && same_attributes(*before, inode))
        return {};
      for (Change& kept : difference.kept) ETCFS_CHECK(output_.add(std::move(kept)));
      ETCFS_CHECK(output_.add(Change{Change::kUpdate}));
      inode.extents = std::move(difference.changed);
    }
    const std::vector<meta::Extent> extents = std::exchange(inode.extents, {});
    member.inode = std::move(inode);
    return add_member(std::move(member), extents);
  }

  const DumpSource& source_;
  Manifest& snapshot_;
  Manifest* const base_;
  StreamWriter& writer_;
  ReadAhead output_;
  DumpTotals totals_;
  std::vector<Moved> moved_;  // ascending
  std::uint64_t held_ = 0;
  std::int64_t reached_ = 0;  // inodes
  std::unordered_map<Ino, Linked> linked_;
};

}  // namespace

Result<DumpTotals> write_dump(const DumpSource& source, StreamWriter& writer) {
  return Dumper(source, writer).run();
}

}  // namespace etcfs::ctl::dump
