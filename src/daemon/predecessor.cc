#include "daemon/predecessor.h"

#include "fs/rejoin/ended_epoch.h"

namespace etcfs::daemon {

Result<void> continue_stream(meta::CommitStream& stream, const Predecessor& before,
                             StepNo committed) {
  stream.start(committed, before.steps.empty() ? committed : before.steps.back().number);
  for (const meta::KeptStep& kept : before.steps) {
    if (kept.number <= committed) continue;
    const StepNo number = stream.append(kept.step);
    if (number != kept.number) return Reason::kCorrupt;
  }
  // Another successor may have come as far, and its next step may still arrive. That step either
  // fails after this empty one, or takes its place.
  stream.append({});
  return {};
}

// The data of uncommitted steps was only in the memory of that process, so nothing is repeated.
std::shared_ptr<fs::EndedEpoch> ended_epoch_of(const Predecessor& before) {
  auto ended = std::make_shared<fs::EndedEpoch>();
  ended->epoch = before.epoch;
  ended->legacy = before.fs;
  ended->locks_known = !before.incomplete;
  ended->steps = before.steps;
  for (fs::Effect& effect : ended->legacy.effects) effect = effect.without_local_result();
  for (const fs::LegacyFile& file : before.fs.files)
    ended->writes.push_back({.step = fs::UncommittedWrites::kNever, .file = {.ino = file.ino}});
  return ended;
}

}  // namespace etcfs::daemon
