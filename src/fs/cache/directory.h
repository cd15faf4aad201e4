// Directory: what this node knows of a directory while it holds its lock.
//
// Entries may be loaded singly. Until all are known, the directory remembers which names do not
// exist, because etcd can still show a name that this node has removed. Nothing that is loaded
// replaces what is known. Only Transaction changes a known entry. No member blocks.
#pragma once

#include <sys/stat.h>

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>

#include "fs/cache/entry_log.h"
#include "fs/cache/inode_state.h"
#include "fs/cache/maps.h"

namespace etcfs::fs {

inline std::uint8_t entry_type(std::uint32_t mode) { return (mode & S_IFMT) >> 12; }

struct DirEntry {
  bool is_directory() const { return type == entry_type(S_IFDIR); }

  Ino ino;
  std::uint64_t cookie = 0;
  std::uint8_t type = 0;  // DT_*
  NameMark kernel{};
};

class Directory {
 public:
  using Entries = std::unordered_map<std::string, DirEntry, StringHash, std::equal_to<>>;
  using Order = std::map<std::uint64_t, Entries::value_type*>;  // by cookie
  // The entries at the end of a tenure of the lock.
  struct Saved {
    Entries entries;
    bool complete = false;
    Revision read_at;  // if complete, any entry that is not listed was stored after this revision
    std::optional<EntryLog::Position> position;
  };

  bool loaded() const { return loaded_; }
  const InodeRef& inode() const { return inode_; }  // null although loaded: it does not exist
  const Entries& entries() const { return entries_; }
  bool complete() const { return complete_; }
  std::uint64_t generation() const { return generation_; }
  const DirEntry* find(std::string_view name) const {
    const auto it = entries_.find(name);
    return it == entries_.end() ? nullptr : &it->second;
  }
  // False if only etcd can tell whether the name exists.
  bool knows(std::string_view name) const {
    return complete_ || entries_.contains(name) || absent_.contains(name);
  }
  const Order& in_order();  // maintained from the first call on

  // Loading. A tenure begins with a grant that was read at `read_at`.
  void begin_tenure(Revision read_at, meta::EntryHistory history);
  void learn(std::string_view name, const DirEntry& entry);
  void learn_absent(std::string_view name);
  void set_complete();
  unsigned count_single_load() { return ++single_loads_; }

  // Handoffs of a large directory. See EntryLog.
  const meta::EntryHistory& finish_turn(std::size_t turns) { return log_.finish_turn(turns); }
  // Takes the entries. More than `limit` of them are saved only with a position in the log.
  Saved save(std::size_t limit);
  // Whether this tenure's log has all changes since `saved`, which restore() requires.
  bool can_restore(const Saved& saved) const;
  void restore(Saved saved);

 private:
  friend class MetadataCache;  // counts the inodes
  friend class Transaction;

  void put(std::string_view name, const DirEntry& entry);
  void erase(std::string_view name);
  void clear();

  bool loaded_ = false, complete_ = false, ordered_ = false;
  unsigned single_loads_ = 0;
  std::uint64_t generation_ = next_generation();
  InodeRef inode_;
  Entries entries_;
  std::unordered_set<std::string, StringHash, std::equal_to<>> absent_;  // while incomplete
  Order order_;
  Revision read_at_;
  EntryLog log_;
};

}  // namespace etcfs::fs
