#include "fs/load/retained_directories.h"

#include <utility>

namespace etcfs::fs {
namespace {

// In a larger directory, the search for changes costs etcd more than a few single lookups.
constexpr std::size_t kMaxCompared = 20'000;
constexpr std::size_t kMaxEntries = 100'000;  // besides those of the latest directory
constexpr Nanos kLifetime = 60s;

}  // namespace

void RetainedDirectories::retain(FamilyState& fam) {
  if (!fam.names.loaded()) return;
  drop(fam.family);
  const bool paged = fam.names.size() > d_.limits.sorted_entries;
  if (paged || fam.names.complete()) d_.grants.set_many_files(fam.family, paged);
  if (!is_large(fam)) return;
  Directory::Saved saved = fam.names.save(kMaxCompared, discards_);
  while (entries_ > kMaxEntries) drop(directories_.begin()->first);
  entries_ += saved.entries.size();
  directories_[fam.family] = {std::move(saved), rt::now()};
  d_.grants.set_large(fam.family, true);
}

bool RetainedDirectories::restore(FamilyState& fam) {
  const auto found = directories_.find(fam.family);
  if (found == directories_.end()) return false;
  fam.names.learn_count(static_cast<std::int64_t>(found->second.saved.counted));
  if (!fam.names.can_restore(found->second.saved)) return false;
  fam.names.restore(*take(fam.family));
  return true;
}

bool RetainedDirectories::is_worth_comparing(Family f) const {
  const auto found = directories_.find(f);
  if (found == directories_.end()) return false;
  const Directory::Saved& known = found->second.saved;
  return known.known.all() && known.read_at != Revision{} && known.entries.size() <= kMaxCompared;
}

std::optional<Directory::Saved> RetainedDirectories::take(Family f) {
  auto node = directories_.extract(f);
  if (node.empty()) return std::nullopt;
  entries_ -= node.mapped().saved.entries.size();
  d_.grants.set_large(f, false);
  return std::move(node.mapped().saved);
}

void RetainedDirectories::drop(Family f) {
  if (auto saved = take(f)) discards_.take(saved->entries);
}

void RetainedDirectories::expire() {
  for (auto next = directories_.begin(); next != directories_.end();) {
    const auto& [family, known] = *next++;
    if (known.released_at + kLifetime <= rt::now()) drop(family);
  }
}

}  // namespace etcfs::fs
