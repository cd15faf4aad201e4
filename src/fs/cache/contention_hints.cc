#include "fs/cache/contention_hints.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr Nanos kHintLifetime = 5s;
constexpr unsigned kMaxUnchangedTurns = 2;
constexpr std::uint32_t kForeignFiles = 16;

// A change raises the steadiness by one if it follows the previous change without a pause and
// within kMaxOperations. A pause or a rarer change lowers it: shared locks are faster then.
constexpr Nanos kHintPause = 3ms;
constexpr unsigned kMaxOperations = 256;
constexpr unsigned kSteady = 3, kMaxSteadiness = 12, kSteadinessPenalty = 2;

}  // namespace

void ContentionHints::lower_steadiness(Usage& usage) {
  usage.steadiness -= std::min(usage.steadiness, kSteadinessPenalty);
  usage.doubt = kSteady;
}

void ContentionHints::note_changed(Family directory) {
  Usage& usage = usage_[directory];
  if (usage.served == Time{}) usage.served = rt::now();
  usage.changed = rt::now();
  usage.unchanged_turns = 0;
  const bool paused = std::exchange(usage.paused, false);
  if (std::exchange(usage.operations, 0) > kMaxOperations) {
    lower_steadiness(usage);
  } else if (!paused) {
    usage.steadiness = std::min(usage.steadiness + 1, kMaxSteadiness);
    usage.doubt -= std::min(usage.doubt, 1U);
  }
}

void ContentionHints::note_lookup(Ino file) {
  Usage* usage = find(file.family());
  if (usage && file.index() >= usage->first_foreign) usage->reads_foreign = true;
}

void ContentionHints::note_served(Family family, Time begin) {
  Usage* usage = find(family);
  if (!usage) return;
  usage->operations++;
  if (begin > usage->served + kHintPause) {
    usage->paused = true;
    lower_steadiness(*usage);
  }
  usage->served = rt::now();
}

void ContentionHints::note_granted(Family directory) {
  if (Usage* usage = find(directory)) {
    usage->reads_foreign = false;
    usage->unchanged_turns++;
  }
}

void ContentionHints::note_released(Family directory, std::uint32_t next_index) {
  if (Usage* usage = find(directory)) usage->first_foreign = next_index;
}

void ContentionHints::expire() {
  std::erase_if(usage_,
                [t = rt::now()](const auto& u) { return u.second.changed + kHintLifetime < t; });
}

const ContentionHints::Usage* ContentionHints::find_writer(Family directory) const {
  const auto it = usage_.find(directory);
  return it != usage_.end() && rt::now() < it->second.changed + kWriterWindow ? &it->second
                                                                              : nullptr;
}

bool ContentionHints::is_steady(Family directory) const {
  const Usage* usage = find_writer(directory);
  return usage && usage->steadiness >= kSteady && usage->operations <= kMaxOperations;
}

bool ContentionHints::moves_whole(Family directory) const {
  return is_steady(directory) && rt::now() < find_writer(directory)->shared + kWriterWindow;
}

LockModes ContentionHints::widen(Family directory, LockMode mode) const {
  LockModes modes{mode, {}};
  const Usage* usage = find_writer(directory);
  if (!usage) return modes;
  if (usage->unchanged_turns < kMaxUnchangedTurns) modes.names = LockMode::kExclusive;
  if (usage->reads_foreign && mode == LockMode::kShared && !moves_whole(directory)) {
    const std::uint32_t last = std::min(usage->first_foreign + kForeignFiles - 1, kMaxIndex);
    modes.files = FileModes::range(usage->first_foreign, last, LockMode::kShared);
  }
  return modes;
}

void ContentionHints::complete(cluster::LockNeed& need, const LockModes& usable) {
  constexpr LockMode kExclusive = LockMode::kExclusive;
  // While every operation waits for a handoff, it would take long to collect enough changes.
  Usage* usage = find(need.family);
  if (usage && usage->doubt == 0 && rt::now() <= usage->served + kHintPause)
    usage->steadiness = std::min(usage->steadiness + 1, kMaxSteadiness);
  if (moves_whole(need.family)) {
    // The files probably come with the directory, and its holder can grant a request without them.
    if (usable.names != kExclusive) need.modes.files = {};
    need.modes.names = kExclusive;
    need.hint = need.expected = {kExclusive, kExclusive};
  } else if (need.modes.names == kExclusive && find_writer(need.family)) {
    need.expected.files = FileModes::one(kMaxIndex, kExclusive);  // stands for the unused indices
  }
}

}  // namespace etcfs::fs
