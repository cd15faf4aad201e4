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
  take(fam.family);
  if (!is_large(fam)) return;
  Directory::Saved saved = fam.names.save(kMaxCompared);
  while (entries_ > kMaxEntries) take(directories_.begin()->first);
  entries_ += saved.entries.size();
  directories_[fam.family] = {std::move(saved), rt::now()};
  d_.grants.set_large(fam.family, true);
}

bool RetainedDirectories::restore(FamilyState& fam) {
  const auto found = directories_.find(fam.family);
  if (found == directories_.end() || !fam.names.can_restore(found->second.saved)) return false;
  fam.names.restore(*take(fam.family));
  return true;
}

bool RetainedDirectories::is_worth_comparing(Family f) const {
  const auto found = directories_.find(f);
  if (found == directories_.end()) return false;
  const Directory::Saved& known = found->second.saved;
  return known.complete && known.read_at != Revision{} && known.entries.size() <= kMaxCompared;
}

std::optional<Directory::Saved> RetainedDirectories::take(Family f) {
  auto node = directories_.extract(f);
  if (node.empty()) return std::nullopt;
  entries_ -= node.mapped().saved.entries.size();
  d_.grants.set_large(f, false);
  return std::move(node.mapped().saved);
}

void RetainedDirectories::expire() {
  for (auto next = directories_.begin(); next != directories_.end();) {
    const auto& [family, known] = *next++;
    if (known.released_at + kLifetime <= rt::now()) take(family);
  }
}

}  // namespace etcfs::fs
