#include "fs/cache/family.h"

namespace etcfs::fs {

std::vector<std::pair<NodeName, std::string>> PeerRecords::take_witnesses(Ino file) {
  std::vector<std::pair<NodeName, std::string>> taken;
  for (auto it = witnesses_.lower_bound({file, NodeName()});
       it != witnesses_.end() && it->first.first == file; it = witnesses_.erase(it))
    taken.emplace_back(it->first.second, std::move(it->second));
  return taken;
}

void FileNumbers::use_reserved(std::uint32_t first) { next_ = std::min(first, limit_); }

}  // namespace etcfs::fs
