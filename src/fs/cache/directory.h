// Directory: what this node knows of a directory while it holds its lock.
//
// Entries may be loaded singly or by ranges of names. Outside the loaded ranges, the directory
// remembers which names do not exist, because etcd can still show a name that this node has
// removed. Nothing that is loaded replaces what is known. Only Transaction changes a known entry.
// No member blocks.
#pragma once

#include <sys/stat.h>

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "fs/cache/discards.h"
#include "fs/cache/entry_log.h"
#include "fs/cache/inode_state.h"
#include "fs/cache/maps.h"
#include "fs/cache/name_ranges.h"

namespace etcfs::fs {

inline std::uint8_t entry_type(std::uint32_t mode) { return (mode & S_IFMT) >> 12; }

struct DirEntry {
  bool is_directory() const { return type == entry_type(S_IFDIR); }

  Ino ino;
  std::uint64_t cookie = 0;
  std::uint8_t type = 0;      // DT_*
  std::uint32_t changed = 0;  // see Directory::begin_trim()
  mutable NameMark kernel{};
};

class Directory {
 public:
  using Entries = std::map<std::string, DirEntry, std::less<>>;
  using Order = std::map<std::uint64_t, Entries::value_type*>;  // by cookie
  // The entries at the end of a tenure of the lock.
  struct Saved {
    Entries entries;
    NameRanges known;
    std::size_t bytes = 0, counted = 0;
    Revision read_at;  // if complete, any entry that is not listed was stored after this revision
    std::optional<EntryLog::Position> position;
  };

  bool loaded() const { return loaded_; }
  const InodeRef& inode() const { return inode_; }  // null although loaded: it does not exist
  const Entries& entries() const { return entries_; }
  bool complete() const { return known_.all(); }
  const NameRanges& known() const { return known_; }  // in these, entries() is complete
  // The number of entries if complete(), and otherwise an estimate that may be far too low.
  std::size_t size() const { return std::max(entries_.size(), complete() ? 0 : counted_); }
  std::size_t bytes() const { return entry_bytes_ + absent_bytes_; }  // of memory
  std::uint64_t generation() const { return generation_; }
  const DirEntry* find(std::string_view name) const {
    const auto it = entries_.find(name);
    return it == entries_.end() ? nullptr : &it->second;
  }
  // False if only etcd can tell whether the name exists.
  bool knows(std::string_view name) const {
    return known_.contains(name) || entries_.contains(name) || absent_.contains(name);
  }
  const Order& in_order();  // maintained from the first call on

  // Loading. A tenure begins with a grant that was read at `read_at`.
  void begin_tenure(Revision read_at, meta::EntryHistory history);
  void learn(std::string_view name, const DirEntry& entry);
  void learn_absent(std::string_view name);
  void learn_range(const std::string& from, std::string_view to) { known_.add(from, to); }
  void learn_count(std::int64_t at_least) { counted_ = std::max<std::size_t>(counted_, at_least); }
  void set_complete();
  unsigned count_single_load() { return ++single_loads_; }

  // Forgetting entries under the lock. Every change before begin_trim() must have committed before
  // trim_some(), which keeps the later ones and the names that the kernel may have cached.
  void begin_trim();
  bool trim_some();  // false at the last name, or if the lock was released meanwhile
  void end_trim() { trim_.reset(); }

  // Handoffs of a large directory. See EntryLog.
  const meta::EntryHistory& finish_turn(std::size_t turns) { return log_.finish_turn(turns); }
  // Takes the entries. More than `limit` of them are saved only with a position in the log.
  Saved save(std::size_t limit, Discards& discards);
  // Whether this tenure's log has all changes since `saved`, which restore() requires.
  bool can_restore(const Saved& saved) const;
  void restore(Saved saved);

 private:
  friend class MetadataCache;  // counts the inodes
  friend class Transaction;

  struct Trim {
    std::uint32_t began = 0;
    std::string next;
  };

  DirEntry& insert(std::string_view name, const DirEntry& entry);
  Entries::iterator remove(Entries::iterator entry);
  void insert_absent(std::string_view name, std::uint32_t changed);
  void put(std::string_view name, const DirEntry& entry);
  void erase(std::string_view name);
  void clear();

  bool loaded_ = false, ordered_ = false;
  unsigned single_loads_ = 0;
  std::uint64_t generation_ = next_generation();
  InodeRef inode_;
  Entries entries_;
  std::map<std::string, std::uint32_t, std::less<>> absent_;  // with DirEntry::changed
  NameRanges known_;
  std::size_t entry_bytes_ = 0, absent_bytes_ = 0, counted_ = 0;
  std::unique_ptr<Trim> trim_;
  Order order_;
  Revision read_at_;
  EntryLog log_;
};

}  // namespace etcfs::fs
