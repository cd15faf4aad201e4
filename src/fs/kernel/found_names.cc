#include "fs/kernel/found_names.h"

#include <algorithm>
#include <utility>

#include "fs/cache/family.h"

namespace etcfs::fs {
namespace {
// From finding the old name in the cache to asking for the new one.
constexpr Nanos kBetweenNames = std::chrono::seconds(1);
}  // namespace

void FoundNames::left(Name name, Ino file, Time now) {
  sweep(left_, left_sweep_, [&](const auto& l) { return l.second + kRemembered < now; });
  sweep(last_left_, last_left_sweep_,
        [&](const auto& l) { return l.second.second + kRemembered < now; });
  last_left_[{name.directory, name.name}] = {file, now};
  left_[{file, name.directory, std::move(name.name)}] = now;
}

void FoundNames::put_last(LastNames& list, Told told) {
  std::erase_if(list, [&](const Told& t) { return t.name == told.name; });
  list.push_back(std::move(told));
  if (list.size() > kNamesOfRename) list.pop_front();
}

void FoundNames::asks(std::int32_t pid, const Name& name, Time now) {
  if (const auto it = told_.find(pid); it != told_.end()) put_last(it->second, {name, Ino{}, now});
}

void FoundNames::told(std::int32_t pid, Name name, Ino file, bool cached, Time now) {
  if (pid == 0) return;  // somebody outside of our pid namespace
  if (cached) return;
  sweep(told_, told_sweep_,
        [&](const auto& t) { return t.second.back().when + kRemembered < now; });
  put_last(told_[pid], {std::move(name), file, now});
}

FoundNames::Found FoundNames::ended(std::int32_t pid) {
  Found found;
  if (const auto names = told_.extract(pid))
    for (const Told& told : names.mapped())
      if (told.file != Ino{}) found.emplace_back(told.name, told.file);
  return found;
}

std::vector<Ino> FoundNames::unprotected(const Name& name, const Found& found) const {
  std::vector<Ino> files;
  for (const auto& [told, file] : found)
    if (told == name) files.push_back(file);
  if (const auto it = last_left_.find({name.directory, name.name}); it != last_left_.end())
    files.push_back(it->second.first);
  return files;
}

std::vector<FoundNames::Name> FoundNames::others(std::int32_t pid, const Name& name, Ino file,
                                                 Time begin) const {
  std::vector<Name> out;
  const auto consider = [&](const Name& found) {
    if (found == name || std::find(out.begin(), out.end(), found) != out.end()) return;
    out.push_back(found);
  };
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
