#include "fs/load/retained_directories.h"

#include <cstdint>
#include <span>
#include <utility>

namespace etcfs::fs {
namespace {

// In a larger directory, the search for changes costs etcd more than a few single lookups.
constexpr std::size_t kMaxCompared = 20'000;
constexpr std::size_t kMaxEntries = 100'000;  // besides those of the latest directory
constexpr Nanos kLifetime = 60s;

}  // namespace

void RetainedDirectories::retain(FamilyState& fam) {
  if (!fam.names_loaded) return;
  take(fam.family);
  if (!is_large(fam)) return;
  const std::optional<EntryLog::Position> position = fam.entry_log.position();
  if (!position && fam.entries.size() > kMaxCompared) {
    fam.order.clear();
    fam.entries = {};
    fam.entries_complete = false;
  }
  while (entries_ > kMaxEntries) take(directories_.begin()->first);
  entries_ += fam.entries.size();
  directories_[fam.family] = {std::move(fam.entries), fam.entries_complete, fam.read_at, position,
                              rt::now()};
  d_.grants.set_large(fam.family, true);
}

bool RetainedDirectories::restore(FamilyState& fam) {
  const auto found = directories_.find(fam.family);
  if (found == directories_.end() || !found->second.position) return false;
  const auto [chain, turn] = *found->second.position;
  const meta::EntryHistory& history = fam.entry_log.history();
  if (chain != history.chain) return false;
  if (turn < history.first_turn || turn > history.end_turn()) return false;

  Directory known = *take(fam.family);
  fam.entries = std::move(known.entries);
  fam.entries_complete = known.complete;
  for (const auto& changes : std::span(history.turns).subspan(turn - history.first_turn)) {
    for (const auto& [name, entry] : changes) {
      if (entry)
        fam.insert(name, {entry->ino, entry->cookie, static_cast<std::uint8_t>(entry->type)});
      else
        fam.erase(name);
    }
  }
  return true;
}

bool RetainedDirectories::is_worth_comparing(Family f) const {
  const auto found = directories_.find(f);
  if (found == directories_.end()) return false;
  const Directory& known = found->second;
  return known.complete && known.read_at != Revision{} && known.entries.size() <= kMaxCompared;
}

std::optional<RetainedDirectories::Directory> RetainedDirectories::take(Family f) {
  auto node = directories_.extract(f);
  if (node.empty()) return std::nullopt;
  entries_ -= node.mapped().entries.size();
  d_.grants.set_large(f, false);
  return std::move(node.mapped());
}

void RetainedDirectories::expire() {
  for (auto next = directories_.begin(); next != directories_.end();) {
    const auto& [family, known] = *next++;
    if (known.released_at + kLifetime <= rt::now()) take(family);
  }
}

}  // namespace etcfs::fs
