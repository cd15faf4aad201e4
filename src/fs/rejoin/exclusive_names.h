// ExclusiveNames: the latest names that processes have created with a call that fails if the name
// exists. Any of them may be a lock, which another node can break while this one is fenced. No
// member blocks.
#pragma once

#include <list>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "fs/durability/processes.h"

namespace etcfs::fs {

struct ExclusiveName {
  Ino directory;
  std::string name;
  Ino ino;
  ProcessRef creator;
  Time created{};
};

class ExclusiveNames {
 public:
  void add(ExclusiveName name) {
    remove(name.directory, name.name);
    // A process that copies a tree must not displace the lock that its script has taken.
    auto run = names_.rbegin();
    std::size_t length = 0;
    for (; run != names_.rend() && length < kMostInARow && run->creator == name.creator; ++run)
      ++length;
    if (length == kMostInARow) erase(*std::next(names_.rbegin(), kMostInARow / 2));
    if (names_.size() == kMost) erase(names_.front());
    names_.push_back(std::move(name));
    places_[{names_.back().directory, names_.back().name}] = std::prev(names_.end());
  }
  void remove(Ino directory, std::string_view name) {
    if (const auto place = places_.extract({directory, name})) names_.erase(place.mapped());
  }
  std::vector<ExclusiveName> all() const { return {names_.begin(), names_.end()}; }

 private:
  static constexpr std::size_t kMost = 1024, kMostInARow = 8;
  using Key = std::pair<Ino, std::string_view>;  // points into names_
  struct Hash {
    std::size_t operator()(const Key& key) const {
      return std::hash<std::string_view>()(key.second) ^ std::hash<Ino>()(key.first);
    }
  };

  void erase(const ExclusiveName& name) { remove(name.directory, name.name); }

  std::list<ExclusiveName> names_;  // oldest first
  std::unordered_map<Key, std::list<ExclusiveName>::iterator, Hash> places_;
};

}  // namespace etcfs::fs
