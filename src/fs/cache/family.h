// FamilyState: what this node knows of one family: the directory with its entries (covered by the
// lock's names part) and the inodes born in it (files part). Exists only while some part is held.
//
// Incomplete parts: entries and inodes may be known singly. A name or index that this node has
// removed stays in absent/deleted, because etcd may still show it: what memory knows always wins
// over what is read later. A complete files part can become incomplete again, with a grant of more
// ranges: so an index leaves deleted only when its deletion has committed, too, and every read that
// is under way then is thrown away when the part becomes incomplete (files_generation).
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/units.h"
#include "cluster/lock_client.h"
#include "fs/cache/entry_log.h"
#include "fs/cache/inode_state.h"
#include "fs/cache/listing_cache.h"
#include "rt/rt.h"

namespace etcfs::fs {

using cluster::FileModes;
using cluster::LockMode;
using cluster::LockModes;
using cluster::LockRelease;

inline constexpr std::size_t kLeastSweep = 4096;
// For entries that lapse without an event: looks through `map` when it has `at` of them, and next
// when there are twice as many as stayed.
template <class Map, class Lapsed>
void sweep(Map& map, std::size_t& at, Lapsed lapsed) {
  if (map.size() < at) return;
  std::erase_if(map, lapsed);
  at = std::max(kLeastSweep, 2 * map.size());
}

// Unique in the process; compared for equality only.
inline std::uint64_t next_generation() {
  static std::uint64_t last = 0;
  return ++last;
}

struct StringHash {
  using is_transparent = void;
  std::size_t operator()(std::string_view s) const { return std::hash<std::string_view>{}(s); }
};

struct DirEntry {
  Ino ino;
  std::uint64_t cookie = 0;
  std::uint8_t type = 0;  // DT_*
  Time kernel_until{};    // the kernel may answer this name from its cache until then
};

struct FamilyState {
  explicit FamilyState(Family f) : family(f) {}
  using Entries = std::unordered_map<std::string, DirEntry, StringHash, std::equal_to<>>;

  const Family family;

  // names part
  bool names_loaded = false;  // dir and some or all entries stand here
  InodeRef dir;               // null with names_loaded: there is no such directory
  Entries entries;
  bool entries_complete = false;
  Revision read_at;  // of the store, in this tenure
  EntryLog entry_log;
  std::unordered_set<std::string, StringHash, std::equal_to<>> absent;  // while incomplete
  unsigned single_loads = 0;
  bool listed = false;                                  // order is kept from the first listing on
  std::map<std::uint64_t, Entries::value_type*> order;  // by cookie
  std::unordered_map<std::string, Time, StringHash, std::equal_to<>> negatives;  // told the kernel
  std::size_t negatives_sweep = kLeastSweep;  // so many: those that have run out are removed
  Time names_given{}, names_until{};          // when a name was last handed out; none holds beyond
  Time attrs_given{};  // when attributes were last answered that the kernel may keep
  // CREATEs that were answered with such, when, and have not used their handle since.
  std::unordered_map<std::uint64_t, Time> untaken;
  rt::Condition all_taken;

  // files part: of the ranges that are held
  bool files_complete = false;  // all inodes there are in them stand here
  std::unordered_map<std::uint32_t, InodeRef> files;
  unsigned single_file_loads = 0;
  std::unordered_map<std::uint32_t, StepNo> deleted;  // with the step, kNotAppended: to come
  std::size_t deleted_sweep = kLeastSweep;            // so many: those that may go are removed
  std::vector<InodeRef> forgotten;  // deleted while pinned: no release before that has ended
  static constexpr StepNo kNotAppended{UINT64_MAX};
  std::map<std::pair<Ino, NodeName>, Epoch> holds;  // other nodes' open files, of current epochs
  // The values of open references that witness an ended epoch's advisory locks.
  std::map<std::pair<Ino, NodeName>, std::string> witnesses;
  std::set<Ino> plocks;  // files whose advisory locks stand in etcd: no other has appeared since
  // Indices below it stand under a committed birth bound, or under one that a lost step would take
  // away with the directory itself: only those are given, so that no number is ever given twice.
  std::uint32_t birth_safe = 0;
  std::uint32_t birth_next = 0;  // next index to be given by the directory whose birth family it is

  // release
  Time admits_reads_until{};  // while closing: a READ that starts before then is waited for
  unsigned passes = 0;        // passes over the kernel's pages of the present release
  unsigned pins = 0;          // operations under way across a blocking call
  rt::Condition unpinned;
  // Changed whenever something of the part is dropped or newly held: a load that began before is
  // void. Never the same twice, also not in the next life of the family.
  std::uint64_t names_generation = next_generation(), files_generation = next_generation();
  Time last_used{};
  bool ahead = false;        // got by walking ahead and not used yet
  bool handed_over = false;  // its lock came from another node, and no tree walk has noted that
  ListingCache listing;      // of this tenure
  Time listed_at{};          // when a part of it was last answered
  Time read_replied{};       // when a READ last filled pages of the kernel
  Time small_read_at{};      // when a small file was last read from the device
  bool walked = false;       // its subdirectories were queued for the walk

  // The directory's new files get their numbers from this family.
  bool allocates_here() const { return dir && dir->rec.birth_family == family; }
  bool held_elsewhere(Ino ino) const {  // another node has it open
    auto it = holds.lower_bound({ino, NodeName()});
    return it != holds.end() && it->first.first == ino;
  }
  void handed_out(Time when, Time until) {
    names_given = std::max(names_given, when);
    names_until = std::max(names_until, until);
  }
  DirEntry* find(std::string_view name) {
    auto it = entries.find(name);
    return it == entries.end() ? nullptr : &it->second;
  }
  void insert(std::string_view name, DirEntry entry) {
    auto [it, fresh] = entries.try_emplace(std::string(name), entry);
    if (!fresh) {
      if (listed) order.erase(it->second.cookie);
      it->second = entry;
    }
    if (listed) order[entry.cookie] = &*it;
    if (!entries_complete) absent.erase(std::string(name));
  }
  void erase(std::string_view name) {
    auto it = entries.find(name);
    if (it == entries.end()) return;
    if (listed) order.erase(it->second.cookie);
    entries.erase(it);
    if (!entries_complete) absent.emplace(name);
  }
  void keep_order();
  void drop_names() {
    names_generation = next_generation();
    names_loaded = entries_complete = listed = walked = false;
    listing.clear();
    order.clear();
    entries.clear();
    entry_log = {};
    absent.clear();
    negatives.clear();
    single_loads = 0;
    if (dir) dir->gone = true;
    dir.reset();
  }
  void drop_files() {
    files_generation = next_generation();
    for (auto& [index, inode] : files) inode->gone = true;
    files.clear();
    deleted.clear();
    holds.clear();
    witnesses.clear();
    plocks.clear();
    files_complete = false;
    single_file_loads = 0;
  }
  // Those that `keep` does not cover.
  void drop_files(const cluster::FileModes& keep) {
    files_generation = next_generation();
    const auto goes = [&](std::uint32_t index) {
      return keep.at(index) == cluster::LockMode::kNone;
    };
    std::erase_if(files, [&](auto& f) {
      if (goes(f.first)) f.second->gone = true;
      return goes(f.first);
    });
    std::erase_if(deleted, [&](const auto& d) { return goes(d.first); });
    std::erase_if(holds, [&](const auto& h) { return goes(h.first.first.index()); });
    std::erase_if(witnesses, [&](const auto& w) { return goes(w.first.first.index()); });
    std::erase_if(plocks, [&](Ino ino) { return goes(ino.index()); });
  }
};

}  // namespace etcfs::fs
