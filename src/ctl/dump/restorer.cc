#include "ctl/dump/restorer.h"

#include <dirent.h>
#include <fmt/format.h>
#include <linux/limits.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "base/text.h"

namespace etcfs::ctl::dump {
namespace {

constexpr std::size_t kWriteBytes = 4 * kMiB;
constexpr int kMaxSymlinks = 40;  // in one path, as in Linux
constexpr std::string_view kRenamedSnapshots = ".snapshots-from-archive";

// Removes the first name from `path` and returns it. It is empty for "." and between two slashes.
std::string_view take_name(std::string_view& path) {
  const std::string_view name = take_until(path, '/');
  return name == "." ? std::string_view() : name;
}

}  // namespace

Restorer::Restorer(DataFile data_file, WallTime now, Warnings& warnings)
    : data_file_(std::move(data_file)),
      implied_directory_{.mode = S_IFDIR | 0755, .atime = now, .mtime = now},
      warnings_(warnings),
      tree_(implied_directory_),
      buffer_(block::Buffer::scratch(kWriteBytes)) {}

Result<void> Restorer::load_base(volume::Manifest& manifest, const SnapshotName& name) {
  ETCFS_ASSERT(!started_);
  std::vector<Ino> inodes;  // by node
  ETCFS_CHECK(manifest.for_each_inode([&](Ino ino, meta::Inode inode) -> Result<void> {
    for (meta::Extent& extent : inode.extents) extent.flags = meta::Extent::kBorrowed;
    inodes.push_back(ino);
    if (inodes.size() == 1) return tree_.update(Tree::kRoot, inode);
    ETCFS_CHECK(tree_.create(inode));
    return {};
  }));
  const auto node_of = [&inodes](Ino ino) -> Result<Node> {
    const auto found = std::ranges::lower_bound(inodes, ino);
    if (found == inodes.end() || *found != ino) return Reason::kCorrupt;
    return static_cast<Node>(found - inodes.begin());
  };
  ETCFS_CHECK(manifest.for_each_entry([&](const volume::Manifest::Entry& entry) -> Result<bool> {
    ETCFS_TRY(const Node directory, node_of(entry.directory));
    ETCFS_TRY(const Node node, node_of(entry.dirent.ino));
    if (entry.dirent.type != DT_SOCK) ETCFS_CHECK(tree_.set_entry(directory, entry.name, node));
    return true;
  }));
  header_.snapshot = name;
  started_ = true;
  return {};
}

Result<void> Restorer::write_manifest(volume::ByteSink sink) const {
  volume::ManifestWriter manifest(std::move(sink));
  return tree_.write(manifest, implied_directory_.mtime);
}

Result<void> Restorer::begin_stream(const Header& header) {
  const SnapshotName& previous = header_.snapshot;
  const auto changes = [&header] {
    return fmt::format("this dump has the changes from snapshot {} to {}",
                       in_quotes(header.base.name), in_quotes(header.snapshot.name));
  };
  if (header.base.id.empty()) {
    if (started_) return invalid("only an incremental dump can follow a stream or --base");
  } else if (previous.id.empty()) {
    return invalid(changes() + "; a dump of " + in_quotes(header.base.name) +
                   " must come before it");
  } else if (previous.id != header.base.id) {
    return invalid(fmt::format("{}, but it follows {}snapshot {}", changes(),
                               previous.name == header.base.name ? "another " : "",
                               in_quotes(previous.name)));
  }
  started_ = true;
  header_ = header;
  return check_limit(header.usage);
}

Result<void> Restorer::check_limit(meta::Amount usage) {
  if (limit_.blocks != 0 && usage.blocks > limit_.blocks)
    return invalid(fmt::format("the files need at least {} KiB, which is more than --size",
                               usage.blocks * std::int64_t{kBlockBytes / kKiB}));
  if (!usage.within(limit_))
    return invalid(fmt::format("the files need at least {} inodes, which is more than --inodes",
                               usage.inodes));
  return {};
}

// An archive of another program does not state its size. Its members may also replace each other,
// so the estimate is only a reason to count.
Result<void> Restorer::check_growth() {
  if (is_dump() || estimate_.within(limit_) ||
      (next_count_ != meta::Amount() && estimate_.within(next_count_)))
    return {};
  ETCFS_TRY(const Tree::Census census, tree_.census());
  estimate_ = census.usage;
  next_count_ = estimate_ + meta::Amount{estimate_.blocks / 8 + 4096, estimate_.inodes / 8 + 4096};
  return check_limit(estimate_);
}

Err Restorer::refuse(std::string_view path, std::string_view why) {
  return invalid(fmt::format("{}: {}", in_quotes(path), why));
}

// The directory that `node`, an entry of `directory`, leads to; kNone if there is none. As GNU tar,
// this follows only symbolic links that are relative and have no "..".
Result<Tree::Node> Restorer::follow(Node directory, Node node, int& links_left) const {
  if (node == Tree::kNone || S_ISDIR(tree_.mode(node))) return node;
  if (!S_ISLNK(tree_.mode(node)) || links_left-- <= 0) return Tree::kNone;
  ETCFS_TRY(const std::string target, tree_.symlink(node));
  if (target.starts_with('/')) return Tree::kNone;
  for (std::string_view rest = target; !rest.empty() && directory != Tree::kNone;) {
    const std::string_view name = take_name(rest);
    if (name.empty()) continue;
    ETCFS_TRY(directory, follow(directory, tree_.find(directory, name), links_left));
  }
  return directory;
}

Result<Restorer::Place> Restorer::resolve(std::string_view path, bool make_parents) {
  if (path.size() > kMaxPathBytes + 3) return refuse(path, "the path is longer than 256 KiB");
  if (path.find('\0') != std::string_view::npos) return refuse(path, "the path contains NUL");
  if (path.starts_with('/') && make_parents)
    warnings_.about_member(path, "removed the leading '/'");
  Place place{.node = Tree::kRoot};
  int links_left = is_dump() ? 0 : kMaxSymlinks;
  for (std::string_view rest = path; !rest.empty();) {
    std::string_view name = take_name(rest);
    if (name.empty()) continue;
    if (name == "..") return refuse(path, "the path contains '..'");
    if (name.size() > NAME_MAX) return refuse(path, "a name is longer than 255 bytes");
    if (place.node == Tree::kNone) {
      if (!make_parents) return Place{.name = name};
      ETCFS_TRY(place.node, tree_.create(implied_directory_));
      ETCFS_CHECK(tree_.set_entry(place.directory, place.name, place.node));
      ++estimate_.inodes;
    }
    ETCFS_TRY(const Node directory, follow(place.directory, place.node, links_left));
    if (directory == Tree::kNone)
      return refuse(path, fmt::format("the path leads through the {} {}",
                                      S_ISLNK(tree_.mode(place.node)) ? "symbolic link" : "file",
                                      in_quotes(place.name)));
    if (directory == Tree::kRoot && name == meta::kSnapshotsName) {
      name = kRenamedSnapshots;
      if (make_parents)
        warnings_.about_member(
            path,
            fmt::format("a volume's root reserves the name .snapshots, so it became {}", name));
    }
    place = {directory, name, tree_.find(directory, name)};
  }
  return place;
}

Result<Restorer::Place> Restorer::resolve_existing(std::string_view path) {
  ETCFS_TRY(const Place place, resolve(path, false));
  if (place.node == Tree::kNone || place.name.empty())
    return refuse(path, "the dump changes a file that its base does not have");
  return place;
}

Result<void> Restorer::change(const Change& change) {
  switch (change.kind) {
    case Change::kHold: {
      ETCFS_TRY(const Place place, resolve_existing(change.path));
      held_.push_back(place.node);
      return {};
    }
    case Change::kRemove: {
      ETCFS_TRY(const Place place, resolve_existing(change.path));
      return tree_.set_entry(place.directory, place.name, Tree::kNone);
    }
    case Change::kLink: {
      ETCFS_TRY(const Place place, resolve(change.path, true));
      if (place.node != Tree::kNone || change.number >= held_.size())
        return refuse(change.path, "the dump's link record is invalid");
      return tree_.set_entry(place.directory, place.name, held_[change.number]);
    }
    case Change::kKeep:
      kept_.push_back(change);
      return {};
    case Change::kUpdate:
      updating_ = true;
      return {};
  }
  return Reason::kInvalid;
}

Result<void> Restorer::begin_member(const Member& member) {
  member_ = member;
  member_end_ = member_blocks_ = 0;
  ++members_;
  ETCFS_TRY(place_, updating_ ? resolve_existing(member_.path) : resolve(member_.path, true));
  const std::uint32_t type = member.inode.mode & S_IFMT;
  if (updating_ ? type != (tree_.mode(place_.node) & S_IFMT) : !kept_.empty())
    return refuse(member.path, "the dump's update record is invalid");
  if (place_.node == Tree::kNone || type == S_IFDIR) return {};
  if (place_.name.empty()) return refuse(member.path, "the root must be a directory");
  if (tree_.has_entries(place_.node))
    return refuse(member.path, "a file would replace a directory that is not empty");
  return {};
}

Result<void> Restorer::data(std::uint64_t offset, std::string_view bytes) {
  std::vector<meta::Extent>& extents = member_.inode.extents;
  const std::uint64_t block = offset >> kBlockShift;
  if (extents.empty() || block > extents.back().file_end()) {
    ETCFS_CHECK(append_zeros(-member_end_ % kBlockBytes));
    ETCFS_CHECK(align_for_sums(block));
    if (!extents.empty()) member_blocks_ += extents.back().blocks;
    extents.push_back({.file_block = block, .device_block = (flushed_ + buffered_) >> kBlockShift});
    member_end_ = block << kBlockShift;
  }
  ETCFS_CHECK(append_zeros(offset - member_end_));
  member_end_ = offset + bytes.size();
  extents.back().blocks = blocks_of(member_end_) - extents.back().file_block;
  ETCFS_CHECK(append(bytes));
  // One file may exceed the limit by itself.
  return check_limit({.blocks = static_cast<std::int64_t>(member_blocks_ + extents.back().blocks)});
}

// Precedes an extent that begins at this file block. Only one file can take over the sum block of
// 4 MiB of the data file, so a large file gets such windows for itself, at its own offsets.
Result<void> Restorer::align_for_sums(std::uint64_t block) {
  using meta::kSumSlots;
  const bool large = blocks_of(member_.inode.size) > meta::kRecordSums;
  const bool after_large = std::exchange(window_is_private_, large);
  if (!data_file_.skip || (!large && !after_large)) return {};
  const std::vector<meta::Extent>& extents = member_.inode.extents;
  const std::uint64_t next = (flushed_ + buffered_) >> kBlockShift;
  if (!extents.empty() && (extents.back().file_end() - 1) / kSumSlots == block / kSumSlots)
    return skip_to(next + block - extents.back().file_end());
  return skip_to(next + -next % kSumSlots + block % kSumSlots);
}

Result<void> Restorer::skip_to(std::uint64_t block) {
  if (block << kBlockShift == flushed_ + buffered_) return {};
  ETCFS_CHECK(flush_data());
  const std::uint64_t end = flushed_ >> kBlockShift;
  if (end > allocated_end_) allocated_.push_back({allocated_end_, end - allocated_end_});
  allocated_end_ = block;
  flushed_ = block << kBlockShift;
  return data_file_.skip((block - end) << kBlockShift);
}

Result<void> Restorer::add_hard_link() {
  // As GNU tar, this drops everything up to the last "..".
  std::string_view path = member_.link_target;
  for (std::string_view rest = path; !rest.empty();)
    if (take_name(rest) == "..") path = rest;
  if (path.size() != member_.link_target.size())
    warnings_.about_member(member_.path, "removed '..' from the hard link's target");
  ETCFS_TRY(const Place target, resolve(path, false));
  if (target.node == Tree::kNone || S_ISDIR(tree_.mode(target.node)))
    return refuse(member_.path,
                  fmt::format("the hard link's target {} is {}", in_quotes(member_.link_target),
                              target.node == Tree::kNone ? "missing" : "a directory"));
  return tree_.set_entry(place_.directory, place_.name, target.node);
}

Result<void> Restorer::add_kept_extents() {
  const std::vector<meta::Extent> before = tree_.extents(place_.node);
  std::vector<meta::Extent>& extents = member_.inode.extents;
  const auto bad_keep = [this] {
    return refuse(member_.path, "the dump's keep record is invalid");
  };
  const std::uint64_t file_end = blocks_of(member_.inode.size);
  std::uint64_t next = 0;
  for (const Change& kept : std::exchange(kept_, {})) {
    if (kept.number < next || kept.number > file_end || kept.blocks > file_end - kept.number)
      return bad_keep();
    next = kept.number;
    const std::uint64_t end = next + kept.blocks;
    auto old = std::ranges::upper_bound(before, next, {}, &meta::Extent::file_end);
    for (; next < end; ++old) {
      if (old == before.end() || old->file_block > next) return bad_keep();
      const std::uint64_t blocks = std::min(end, old->file_end()) - next;
      extents.push_back(old->slice(next, blocks));
      next += blocks;
    }
  }
  std::ranges::sort(extents, {}, &meta::Extent::file_block);
  const auto overlap = [](const auto& a, const auto& b) { return a.file_end() > b.file_block; };
  return std::ranges::adjacent_find(extents, overlap) == extents.end() ? Result<void>()
                                                                       : bad_keep();
}

Result<void> Restorer::end_member() {
  ETCFS_CHECK(append_zeros(-member_end_ % kBlockBytes));
  const meta::Inode& inode = member_.inode;
  if (!member_.link_target.empty()) return add_hard_link();
  if (std::exchange(updating_, false)) {
    ETCFS_CHECK(add_kept_extents());
    return tree_.update(place_.node, inode);
  }
  if (S_ISDIR(inode.mode) && place_.node != Tree::kNone && S_ISDIR(tree_.mode(place_.node)))
    return tree_.update(place_.node, inode);
  ETCFS_TRY(const Node node, tree_.create(inode));
  ETCFS_CHECK(tree_.set_entry(place_.directory, place_.name, node));
  ++estimate_.inodes;
  for (const meta::Extent& extent : inode.extents)
    estimate_.blocks += static_cast<std::int64_t>(extent.blocks);
  return check_growth();
}

Result<void> Restorer::end_stream() {
  if (updating_ || !kept_.empty()) return invalid("the dump ends within an update");
  held_ = {};
  ++streams_;
  ETCFS_CHECK(flush_data());
  ETCFS_TRY(Tree::Census census, tree_.census());
  usage_ = census.usage;
  if (is_dump() && usage_ != header_.usage)
    return invalid("the restored files do not add up to the totals in the dump's header");
  ETCFS_CHECK(check_limit(usage_));
  return punch_unused(std::move(census.data));
}

Result<void> Restorer::append(std::string_view bytes) {
  while (!bytes.empty()) {
    const std::size_t count = std::min(bytes.size(), kWriteBytes - buffered_);
    std::memcpy(buffer_.data() + buffered_, bytes.data(), count);
    buffered_ += count;
    bytes.remove_prefix(count);
    if (buffered_ == kWriteBytes) ETCFS_CHECK(flush_data());
  }
  return {};
}

Result<void> Restorer::append_zeros(std::size_t bytes) {
  static constexpr std::array<char, 2 * kBlockBytes> kZeros{};
  ETCFS_ASSERT(bytes <= kZeros.size());
  return append({kZeros.data(), bytes});
}

Result<void> Restorer::flush_data() {
  if (buffered_ == 0) return {};
  ETCFS_CHECK(data_file_.append({reinterpret_cast<const char*>(buffer_.data()), buffered_}));
  flushed_ += std::exchange(buffered_, 0);
  return {};
}

// Punches each gap between the used ranges that still has blocks.
Result<void> Restorer::punch_unused(std::vector<meta::DeviceRange> used) {
  const std::uint64_t end = flushed_ >> kBlockShift;
  if (end > allocated_end_) allocated_.push_back({allocated_end_, end - allocated_end_});
  std::uint64_t gap = 0;
  for (std::size_t i = 0; i <= used.size(); ++i) {
    const meta::DeviceRange next = i < used.size() ? used[i] : meta::DeviceRange{end, 0};
    const auto found = std::ranges::upper_bound(allocated_, gap, {}, &meta::DeviceRange::end);
    if (gap < next.block && found != allocated_.end() && found->block < next.block)
      ETCFS_CHECK(data_file_.punch({gap, next.block - gap}));
    gap = next.end();
  }
  allocated_ = std::move(used);
  allocated_end_ = end;
  return {};
}

}  // namespace etcfs::ctl::dump
