#include "ctl/dump/tree.h"

#include <dirent.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>

#include "base/text.h"

namespace etcfs::ctl::dump {
namespace {

constexpr std::uint32_t kMaxLinks = 65000;  // as in fs::LinkOps
constexpr std::uint32_t kFreeSlot = UINT32_MAX;
constexpr std::string_view kTooLarge = "the volume has too many files or extents to be restored";

// A handle consists of a chunk, an offset and a length.
constexpr unsigned kFieldBits = 20;
constexpr std::uint64_t kChunkBytes = std::uint64_t{1} << kFieldBits;

void merge_ranges(std::vector<meta::DeviceRange>& ranges) {
  std::ranges::sort(ranges, {}, &meta::DeviceRange::block);
  std::size_t count = 0;
  for (const meta::DeviceRange range : ranges) {
    if (count > 0 && ranges[count - 1].end() == range.block)
      ranges[count - 1].blocks += range.blocks;
    else
      ranges[count++] = range;
  }
  ranges.resize(count);
  ranges.shrink_to_fit();
}

}  // namespace

std::uint64_t Tree::Strings::add(std::string_view bytes) {
  ETCFS_ASSERT(!bytes.empty() && bytes.size() < kChunkBytes);
  if (chunks_.empty() || chunks_.back().size() + bytes.size() > kChunkBytes)
    chunks_.emplace_back().reserve(kChunkBytes);
  const std::uint64_t offset = (chunks_.size() - 1) << kFieldBits | chunks_.back().size();
  chunks_.back() += bytes;
  return offset << kFieldBits | bytes.size();
}

std::string_view Tree::Strings::get(std::uint64_t handle) const {
  return std::string_view(chunks_[handle >> 2 * kFieldBits])
      .substr((handle >> kFieldBits) % kChunkBytes, handle % kChunkBytes);
}

Tree::Tree(const meta::Inode& root) : slots_(64, kFreeSlot) {
  const Result<Node> created = create(root);
  ETCFS_ASSERT(created.has_value());
}

Result<Tree::Node> Tree::create(const meta::Inode& inode) {
  if (nodes_.size() == kNone) return invalid(kTooLarge);
  nodes_.emplace_back();
  const auto node = static_cast<Node>(nodes_.size() - 1);
  ETCFS_CHECK(update(node, inode));
  return node;
}

Result<void> Tree::update(Node node, const meta::Inode& inode) {
  if (runs_.size() + inode.extents.size() > UINT32_MAX) return invalid(kTooLarge);
  Inode& stored = nodes_[node];
  const std::uint64_t amount = S_ISREG(inode.mode) ? inode.size : inode.rdev;
  stored = {.mode = static_cast<std::uint16_t>(inode.mode),
            .flags = static_cast<std::uint16_t>(inode.flags),
            .uid = inode.uid,
            .gid = inode.gid,
            .atime_nsec = inode.atime.nsec,
            .mtime_nsec = inode.mtime.nsec,
            .first_run = static_cast<std::uint32_t>(runs_.size()),
            .runs = static_cast<std::uint32_t>(inode.extents.size()),
            .atime_sec = inode.atime.sec,
            .mtime_sec = inode.mtime.sec,
            .amount = S_ISDIR(inode.mode) ? stored.amount : amount,
            .rest = store_rest(inode)};
  for (const meta::Extent& extent : inode.extents)
    runs_.push_back(
        {extent.file_block, extent.device_block, extent.blocks, extent.borrowed(), extent.sums});
  return {};
}

std::uint64_t Tree::store_rest(const meta::Inode& inode) {
  constexpr std::size_t kRecent = 4096;
  if (inode.symlink.empty() && inode.xattrs.empty()) return 0;
  const std::string bytes =
      meta::encode(meta::Inode{.mode = S_IFLNK, .symlink = inode.symlink, .xattrs = inode.xattrs});
  if (const auto found = recent_rests_.find(bytes); found != recent_rests_.end())
    return found->second;
  if (recent_rests_.size() == kRecent) recent_rests_.clear();
  const std::uint64_t handle = strings_.add(bytes);
  recent_rests_.emplace(strings_.get(handle), handle);
  return handle;
}

std::vector<meta::Extent> Tree::extents(Node node) const {
  std::vector<meta::Extent> extents;
  const Inode& inode = nodes_[node];
  for (std::uint32_t i = 0; i < inode.runs; ++i) {
    const Run& run = runs_[inode.first_run + i];
    extents.push_back({run.file_block, run.device_block, run.blocks,
                       run.borrowed ? meta::Extent::kBorrowed : 0, run.sums});
  }
  return extents;
}

Result<meta::Inode> Tree::expand(Node node) const {
  const Inode& stored = nodes_[node];
  meta::Inode inode;
  if (stored.rest != 0) {
    ETCFS_TRY(inode, meta::decode_inode(strings_.get(stored.rest)));
  }
  inode.mode = stored.mode;
  inode.flags = stored.flags;
  inode.uid = stored.uid;
  inode.gid = stored.gid;
  inode.atime = {stored.atime_sec, stored.atime_nsec};
  inode.mtime = {stored.mtime_sec, stored.mtime_nsec};
  if (!S_ISDIR(inode.mode)) (S_ISREG(inode.mode) ? inode.size : inode.rdev) = stored.amount;
  inode.extents = extents(node);
  return inode;
}

Result<std::string> Tree::symlink(Node node) const {
  ETCFS_TRY(meta::Inode inode, expand(node));
  return std::move(inode.symlink);
}

bool Tree::has_entries(Node node) const { return S_ISDIR(mode(node)) && nodes_[node].amount > 0; }

std::size_t Tree::slot_of(Node directory, std::string_view name) const {
  const std::size_t mask = slots_.size() - 1;
  std::size_t slot = std::hash<std::string_view>{}(name) + directory * 0x9e3779b97f4a7c15;
  for (slot &= mask; slots_[slot] != kFreeSlot; slot = (slot + 1) & mask) {
    const Entry& entry = entries_[slots_[slot]];
    if (entry.directory == directory && strings_.get(entry.name) == name) break;
  }
  return slot;
}

Tree::Node Tree::find(Node directory, std::string_view name) const {
  const std::uint32_t index = slots_[slot_of(directory, name)];
  return index == kFreeSlot ? kNone : entries_[index].node;
}

Result<void> Tree::set_entry(Node directory, std::string_view name, Node node) {
  if (entries_.size() == kFreeSlot) return invalid(kTooLarge);
  if (entries_.size() >= slots_.size() / 2) {
    slots_.assign(slots_.size() * 2, kFreeSlot);
    for (std::uint32_t i = 0; i < entries_.size(); ++i)
      slots_[slot_of(entries_[i].directory, strings_.get(entries_[i].name))] = i;
  }
  std::uint32_t& index = slots_[slot_of(directory, name)];
  if (index == kFreeSlot) {
    index = static_cast<std::uint32_t>(entries_.size());
    entries_.push_back({.directory = directory, .name = strings_.add(name)});
  }
  if (std::exchange(entries_[index].node, node) != kNone) --nodes_[directory].amount;
  if (node != kNone) ++nodes_[directory].amount;
  return {};
}

// The part of the tree that the root can reach, with its inode numbers.
struct Tree::Layout {
  struct Directory {
    Node node = kRoot, parent = kRoot;
    std::uint32_t first = 0, entries = 0;  // in Layout::entries
    Ino last;                              // the last inode that was numbered in it
  };
  std::vector<std::uint32_t> entries;  // indices into entries_, by directory
  std::deque<Directory> directories;   // by inode number
  std::vector<Node> order;             // by inode number
  std::vector<Ino> ino;                // by node
  std::vector<std::uint32_t> nlink;    // by node
};

Result<Tree::Layout> Tree::lay_out() const {
  Layout layout{.ino = std::vector<Ino>(nodes_.size()),
                .nlink = std::vector<std::uint32_t>(nodes_.size())};
  for (std::uint32_t i = 0; i < entries_.size(); ++i)
    if (entries_[i].node != kNone) layout.entries.push_back(i);
  const auto directory_of = [this](std::uint32_t i) { return entries_[i].directory; };
  // Within a directory, files keep the order of their data.
  std::ranges::stable_sort(layout.entries, {}, directory_of);
  Family next_family = kRootFamily;
  std::vector<Layout::Directory> stack(1);
  layout.nlink[kRoot] = 2;
  while (!stack.empty()) {
    Layout::Directory& directory = layout.directories.emplace_back(stack.back());
    stack.pop_back();
    layout.ino[directory.node] = directory.last = Ino(Family{next_family.v++}, 0);
    layout.order.push_back(directory.node);
    const auto own = std::ranges::equal_range(layout.entries, directory.node, {}, directory_of);
    directory.first = static_cast<std::uint32_t>(own.begin() - layout.entries.begin());
    directory.entries = static_cast<std::uint32_t>(own.size());
    const auto siblings = static_cast<std::ptrdiff_t>(stack.size());
    for (const std::uint32_t i : own) {
      const Node node = entries_[i].node;
      const auto refuse = [&](std::string_view why) {
        return invalid(fmt::format("{} {}", in_quotes(strings_.get(entries_[i].name)), why));
      };
      if (S_ISDIR(mode(node))) {
        if (std::exchange(layout.nlink[node], 2) != 0)
          return refuse("is a directory's second name");
        ++layout.nlink[directory.node];
        stack.push_back({.node = node, .parent = directory.node});
      } else if (++layout.nlink[node] == 1) {
        if (directory.last.index() == kMaxIndex) directory.last = Ino(Family{next_family.v++}, 0);
        layout.ino[node] = directory.last = Ino(directory.last.v + 1);
        layout.order.push_back(node);
      } else if (layout.nlink[node] > kMaxLinks) {
        return refuse("has more than 65000 hard links");
      }
    }
    std::reverse(stack.begin() + siblings, stack.end());
  }
  return layout;
}

Result<Tree::Census> Tree::census() const {
  ETCFS_TRY(const Layout layout, lay_out());
  Census census{.usage = {.inodes = static_cast<std::int64_t>(layout.order.size())}};
  // Node order is mostly data order, so that most ranges merge at once.
  for (Node node = 0; node < nodes_.size(); ++node) {
    if (layout.nlink[node] == 0) continue;
    for (const meta::Extent& extent : extents(node)) {
      census.usage.blocks += static_cast<std::int64_t>(extent.blocks);
      if (extent.borrowed()) continue;
      if (census.data.empty() || census.data.back().end() != extent.device_block)
        census.data.push_back({extent.device_block, 0});
      census.data.back().blocks += extent.blocks;
    }
  }
  merge_ranges(census.data);
  return census;
}

Result<void> Tree::write(volume::ManifestWriter& manifest, WallTime now) const {
  const meta::Keys& keys = volume::manifest_keys();
  ETCFS_TRY(Layout layout, lay_out());
  const auto name_of = [this](std::uint32_t i) { return strings_.get(entries_[i].name); };
  for (const Layout::Directory& directory : layout.directories) {
    const auto own = std::span(layout.entries).subspan(directory.first, directory.entries);
    std::ranges::sort(own, {}, name_of);
    std::uint64_t cookie = meta::kFirstCookie;
    for (const std::uint32_t i : own) {
      const Node node = entries_[i].node;
      ETCFS_CHECK(
          manifest.add(keys.dirent(layout.ino[directory.node], name_of(i)),
                       meta::encode(meta::Dirent{layout.ino[node], IFTODT(mode(node)), cookie++})));
    }
  }
  auto directory = layout.directories.begin();
  for (const Node node : layout.order) {
    ETCFS_TRY(meta::Inode inode, expand(node));
    inode.nlink = layout.nlink[node];
    inode.ctime = inode.btime = now;
    if (S_ISDIR(inode.mode)) {
      inode.parent = layout.ino[directory->parent];
      inode.birth_family = directory->last.family();
      inode.birth_bound = directory->last.index() + 1;
      inode.next_cookie = meta::kFirstCookie + directory->entries;
      ++directory;
    }
    volume::split_extents(inode);
    ETCFS_CHECK(manifest.add_inode(layout.ino[node], inode));
  }
  for (const Node node : layout.order) {
    if (nodes_[node].runs <= meta::kInlineExtents) continue;
    meta::Inode inode{.extents = extents(node)};
    for (const auto& [start, value] : volume::split_extents(inode))
      ETCFS_CHECK(manifest.add(meta::extents_key(keys, layout.ino[node], start), value));
  }
  ETCFS_CHECK(manifest.finish());
  return {};
}

}  // namespace etcfs::ctl::dump
