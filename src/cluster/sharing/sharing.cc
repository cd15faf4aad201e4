#include "cluster/sharing/sharing.h"

#include <algorithm>

namespace etcfs::cluster {

// A backoff and an interrupted load count for longer, because they grow with each repetition.
void Sharing::expire() {
  std::erase_if(families_, [this, now = rt::now()](const auto& item) {
    const FamilyHistory& h = item.second;
    const bool repeats =
        h.interrupted_loads > 0 || h.service.pause > Nanos{0} || h.master.pause > Nanos{0};
    return !h.streak.is_running() && now > std::max({h.shared, h.service.until, h.master.until}) +
                                               (repeats ? tuning_.longest_backoff : tuning_.memory);
  });
}

void Sharing::Operation::begin() {
  const FamilyHistory* history = sharing_.find(families_[0]);
  if (history && families_[1] == Family{}) families_[1] = history->partner_at(rt::now());
  for (const std::size_t i : {0U, 1U})
    if (FamilyHistory* h = sharing_.find_directory(families_.at(i))) {
      h->begin_operation(sharing_.tuning_, use_, begin_);
      begun_.at(i) = true;
    }
}

void Sharing::Operation::end() {
  const std::array histories{sharing_.find(families_[0]), sharing_.find_directory(families_[1])};
  for (const std::size_t i : {0U, 1U}) {
    FamilyHistory* h = histories.at(i);
    if (!h) continue;
    if (!begun_.at(i))
      h->begin_operation(sharing_.tuning_, use_, std::max(begin_, h->counted_until));
    h->usage.paired += histories.at(1 - i) != nullptr;
    h->end_operation(sharing_.tuning_, use_, rt::now());
    if (!pairs_ || !histories.at(1 - i)) continue;
    h->partner = families_.at(1 - i);
    h->partner_until = rt::now() + sharing_.tuning_.recent;
  }
}

std::array<FamilyHistory*, 2> Sharing::find_with_partner(Family family) {
  FamilyHistory* history = find(family);
  return {history, history ? find_directory(history->partner_at(rt::now())) : nullptr};
}

void Sharing::note_wait(Family family, Time begin) {
  for (FamilyHistory* h : find_with_partner(family))
    if (h) h->note_wait(begin, rt::now());
}

// The partner would take a long sync for a pause, and give its lock up after each change.
void Sharing::note_sync(Family family, Time begin) {
  for (FamilyHistory* h : find_with_partner(family))
    if (h) h->note_interlude(tuning_, /*sync=*/true, begin, rt::now());
}

void Sharing::note_advisory_lock(Family family, Time begin) {
  if (FamilyHistory* h = find(family)) h->note_interlude(tuning_, /*sync=*/false, begin, rt::now());
}

void Sharing::note_foreign_lookup(Ino file) {
  FamilyHistory* h = find(file.family());
  if (h && file.index() >= h->first_foreign) h->reads_foreign = true;
}

void Sharing::note_directory_granted(Family family) {
  if (FamilyHistory* h = find(family)) {
    h->reads_foreign = false;
    h->unchanged_turns++;
  }
}

void Sharing::note_directory_released(Family family, std::uint32_t next_index) {
  if (FamilyHistory* h = find(family)) h->first_foreign = next_index;
}

void Sharing::note_contended_change(Family directory) {
  FamilyHistory& h = note_shared(directory);
  h.changed = rt::now();
  h.unchanged_turns = 0;
}

}  // namespace etcfs::cluster
