// Discards: large maps that are no longer needed. Freeing one at once would stall the event loop.
#pragma once

#include <cstddef>
#include <functional>
#include <utility>
#include <vector>

namespace etcfs::fs {

class Discards {
 public:
  // Leaves `map` empty.
  template <class Map>
  void take(Map& map) {
    if (map.size() <= kSlice) return map.clear();
    maps_.emplace_back([rest = std::exchange(map, {})]() mutable {
      for (std::size_t i = 0; i < kSlice && !rest.empty(); ++i) rest.erase(rest.begin());
      return rest.empty();
    });
  }
  // False if nothing was left.
  bool free_some() {
    if (maps_.empty()) return false;
    if (maps_.back()()) maps_.pop_back();
    return true;
  }

 private:
  static constexpr std::size_t kSlice = 8192;
  std::vector<std::function<bool()>> maps_;
};

}  // namespace etcfs::fs
