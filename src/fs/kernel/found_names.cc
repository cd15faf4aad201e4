#include "fs/kernel/found_names.h"

#include <algorithm>
#include <utility>

#include "fs/cache/family.h"

namespace etcfs::fs {
namespace {
// Longer than a LOOKUP waits, unless the store is out of reach.
constexpr Nanos kRemembered = std::chrono::seconds(60);
// A second walk ends with the RENAME, or when one of its names is not there. If the kernel says by
// itself how it ends, that is soon after it has asked again for the name with which the first one
// ended.
constexpr Nanos kNextStep = std::chrono::milliseconds(100), kSecondWalk = std::chrono::seconds(10);
// From finding the old name in the cache to asking for the new one.
constexpr Nanos kBetweenNames = std::chrono::seconds(1);
constexpr std::size_t kMostTold = 2;    // the old name and the new one
constexpr std::size_t kMostFound = 64;  // in a second walk: with what leads to them
}  // namespace

void FoundNames::left(Name name, Ino file, Time now) {
  sweep(left_, left_sweep_, [&](const auto& l) { return l.second + kRemembered < now; });
  left_[{file, name.directory, std::move(name.name)}] = now;
}

void FoundNames::put_last(LastNames& list, Told told) {
  std::erase_if(list, [&](const Told& t) { return t.name == told.name; });
  list.push_back(std::move(told));
  if (list.size() > kMostTold) list.pop_front();
}

void FoundNames::asks(std::int32_t pid, const Name& name, Time now) {
  if (const auto it = told_.find(pid); it != told_.end()) put_last(it->second, {name, Ino{}, now});
}

void FoundNames::told(std::int32_t pid, Name name, Ino file, bool cached, Time now) {
  if (pid == 0) return;  // somebody outside of our pid namespace
  if (const auto it = second_walks_.find(pid); it != second_walks_.end()) {
    SecondWalk& walk = it->second;
    if (walk.found.size() < kMostFound) walk.found.push_back({name, file, now});
    if (name == walk.asked) walk.until = std::min(walk.until, now + kNextStep);
  }
  if (cached) return;
  sweep(told_, told_sweep_,
        [&](const auto& t) { return t.second.back().when + kRemembered < now; });
  put_last(told_[pid], {std::move(name), file, now});
}

void FoundNames::missed(std::int32_t pid, const Name& name, Time now) {
  const auto it = second_walks_.find(pid);
  if (it == second_walks_.end()) return;
  if (name == it->second.asked)  // a RENAME follows, perhaps after it has asked once more
    it->second.until = std::min(it->second.until, now + kNextStep);
  else
    second_walks_.erase(it);
}

void FoundNames::walks_again(std::int32_t pid, Name name, Time now) {
  sweep(second_walks_, second_walks_sweep_, [&](const auto& w) { return w.second.until < now; });
  second_walks_.insert_or_assign(pid, SecondWalk{std::move(name), now + kSecondWalk, {}});
}

bool FoundNames::is_second_walk(std::int32_t pid, Time begin) const {
  const auto it = second_walks_.find(pid);
  return it != second_walks_.end() && begin <= it->second.until;
}

void FoundNames::ended(std::int32_t pid) {
  told_.erase(pid);
  second_walks_.erase(pid);
}

std::vector<FoundNames::Name> FoundNames::others(std::int32_t pid, const Name& name, Ino file,
                                                 Time begin) const {
  std::vector<Name> out;
  const auto consider = [&](const Name& found) {
    if (found == name || std::find(out.begin(), out.end(), found) != out.end()) return;
    out.push_back(found);
  };
  if (is_second_walk(pid, begin)) {
    for (const Told& t : second_walks_.at(pid).found)
      if (t.file == file) consider(t.name);
    return out;
  }
  for (auto it = left_.lower_bound({file, Ino{}, ""});
       it != left_.end() && std::get<0>(it->first) == file; ++it)
    if (it->second + kBetweenNames >= begin)  // each is there once
      if (Name left{std::get<1>(it->first), std::get<2>(it->first)}; !(left == name))
        out.push_back(std::move(left));
  if (const auto it = told_.find(pid); it != told_.end())
    for (const Told& t : it->second)
      if (t.file == file) consider(t.name);
  return out;
}

}  // namespace etcfs::fs
