#include "fs/kernel/second_walks.h"

#include <chrono>

#include "fs/cache/maps.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kSecondWalk = std::chrono::seconds(20);  // it may wait for a dead node
}  // namespace

void SecondWalks::note_retry(std::int32_t pid, Time now) {
  sweep(renames_, renames_sweep_,
        [&](const auto& r) { return r.second.last + FoundNames::kRemembered < now; });
  renames_[pid].last = now;
}

bool SecondWalks::is_second_walk(std::int32_t pid, Time begin) const {
  const auto it = renames_.find(pid);
  return it != renames_.end() && begin <= it->second.last + kSecondWalk;
}

void SecondWalks::note_stand_in(std::int32_t pid, Ino file, Time now) {
  note_retry(pid, now);
  std::vector<Ino>& files = renames_[pid].stand_ins;
  if (files.size() == FoundNames::kNamesOfRename) files.erase(files.begin());
  files.push_back(file);
}

std::vector<Ino> SecondWalks::end_rename(std::int32_t pid) {
  const auto rename = renames_.extract(pid);
  return rename ? std::move(rename.mapped().stand_ins) : std::vector<Ino>{};
}

bool SecondWalks::inspects_again(std::int32_t pid, const FoundNames::Name& name, Time now) {
  const auto last = inspected_.extract(pid);
  if (last && last.mapped().first == name && now <= last.mapped().second + kSecondWalk) return true;
  sweep(inspected_, inspected_sweep_,
        [&](const auto& i) { return i.second.second + kSecondWalk < now; });
  inspected_[pid] = {name, now};
  return false;
}

}  // namespace etcfs::fs
