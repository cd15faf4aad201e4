// The tree of a volume that is being restored, in about 140 bytes per file plus its name.
//
// Inodes and entries are never freed. Link counts and parents are derived from the entries that
// the root can reach, so a change may leave a directory with two entries for a while.
#pragma once

#include <deque>
#include <optional>
#include <unordered_map>

#include "ctl/dump/stream.h"
#include "volume/manifest.h"

namespace etcfs::ctl::dump {

class Tree {
 public:
  using Node = std::uint32_t;
  static constexpr Node kRoot = 0, kNone = UINT32_MAX;

  // The root starts with `root`'s attributes.
  explicit Tree(const meta::Inode& root);

  // These two take the attributes and extents of `inode`.
  Result<Node> create(const meta::Inode& inode);
  Result<void> update(Node node, const meta::Inode& inode);

  std::uint32_t mode(Node node) const { return nodes_[node].mode; }
  std::vector<meta::Extent> extents(Node node) const;
  Result<std::string> symlink(Node node) const;
  bool has_entries(Node node) const;

  Node find(Node directory, std::string_view name) const;
  // Adds or replaces an entry, or removes it if `node` is kNone. The name has at most 255 bytes.
  Result<void> set_entry(Node directory, std::string_view name, Node node);

  struct Census {
    meta::Amount usage;
    std::vector<meta::DeviceRange> data;  // the blocks that are not borrowed, ascending and merged
  };
  // These two fail if a directory has two entries, or a file has too many.
  Result<Census> census() const;
  // `now` becomes the change and birth time of all inodes.
  Result<void> write(volume::ManifestWriter& manifest, WallTime now) const;

 private:
  // Byte strings that never move.
  class Strings {
   public:
    std::uint64_t add(std::string_view bytes);  // returns a handle, which is not 0
    std::string_view get(std::uint64_t handle) const;

   private:
    std::vector<std::string> chunks_;
  };

  struct Inode {
    std::uint16_t mode = 0, flags = 0;
    std::uint32_t uid = 0, gid = 0;
    std::uint32_t atime_nsec = 0, mtime_nsec = 0;
    std::uint32_t first_run = 0, runs = 0;
    std::int64_t atime_sec = 0, mtime_sec = 0;
    std::uint64_t amount = 0;  // a file's size, a device's number, or a directory's entries
    std::uint64_t rest = 0;    // in strings_: the symbolic link and the xattrs; 0: neither
  };
  struct Run {
    std::uint64_t file_block = 0, device_block = 0;
    std::uint64_t blocks : 63 = 0, borrowed : 1 = 0;
    meta::Checksums sums;
  };
  struct Entry {
    Node directory = kNone, node = kNone;
    std::uint64_t name = 0;  // in strings_
  };
  struct Layout;

  std::uint64_t store_rest(const meta::Inode& inode);
  Result<meta::Inode> expand(Node node) const;
  std::size_t slot_of(Node directory, std::string_view name) const;
  Result<Layout> lay_out() const;

  std::deque<Inode> nodes_;
  std::deque<Run> runs_;
  std::deque<Entry> entries_;
  std::vector<std::uint32_t> slots_;  // an open-addressing hash table of indices into entries_
  Strings strings_;
  std::unordered_map<std::string_view, std::uint64_t> recent_rests_;  // many inodes share one
};

}  // namespace etcfs::ctl::dump
