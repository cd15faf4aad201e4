#include "fs/load/subdirectory_queue.h"

namespace etcfs::fs {
namespace {
constexpr std::size_t kMaxEntriesScanned = 10'000;
}  // namespace

std::vector<Family> SubdirectoryQueue::take(std::size_t limit,
                                            const std::function<bool(Family)>& wanted) {
  std::vector<Family> batch;
  std::size_t searched = 0;
  const auto has_room = [&] { return batch.size() < limit && searched < kMaxEntriesScanned; };
  while (!stack_.empty() && has_room()) {
    Position& place = stack_.back();
    FamilyState* dir = cache_.find_family(place.directory);
    if (!dir || !dir->names.loaded()) {
      stack_.pop_back();
      continue;
    }
    const auto visit = [&](Ino ino) {
      if (ino.is_directory() && wanted(ino.family())) batch.push_back(ino.family());
    };
    if (cache_.is_paged(*dir)) {
      const Directory::Entries& entries = dir->names.entries();
      auto it = entries.lower_bound(place.name);
      for (; it != entries.end() && has_room(); ++it, ++searched) visit(it->second.ino);
      if (it == entries.end())
        stack_.pop_back();
      else
        place.name = it->first;
      continue;
    }
    const Directory::Order& order = dir->names.in_order();
    auto it = order.upper_bound(place.cookie);
    for (; it != order.end() && has_room(); ++it, ++searched) {
      place.cookie = it->first;
      visit(it->second->second.ino);
    }
    if (it == order.end()) stack_.pop_back();
  }
  return batch;
}

}  // namespace etcfs::fs
