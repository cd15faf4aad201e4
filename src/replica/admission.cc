#include "replica/admission.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/figures.h"
#include "base/text.h"

namespace etcfs::replica {
namespace {

using meta::replication::Offer;
using meta::replication::Open;

// The newest snapshot that both sides have. Link 0 matches all.
const meta::ReplicaMark* common_mark(const Offer& source, const Snapshots& snapshots,
                                     std::uint64_t link) {
  for (const meta::SnapshotInfo& snapshot : snapshots)
    if (const meta::ReplicaMark& mark = *snapshot.record.replica;
        (link == 0 || mark.link == link) && std::ranges::count(source.snapshots, mark.id) > 0)
      return &mark;
  return nullptr;
}

Result<Admission> admit_to_copy(const Open& options, const Offer& source, const meta::Volume& copy,
                                const Snapshots& snapshots) {
  const std::uint64_t link = copy.replica.copy_of;
  const meta::SnapshotInfo* shown = shown_snapshot(snapshots, copy);
  const meta::ReplicaMark* common = common_mark(source, snapshots, link);
  // An older snapshot may be that of a source which the copy has left.
  const bool replaces = shown && common != &*shown->record.replica;
  if (options.full) return Admission{link, 0, replaces};
  if (replaces)
    return invalid(fmt::format(
        "it is a replica of {} as of {}, and this volume lacks the snapshot that it shows. If this "
        "volume was restored, the replica may be newer: promote it, and get its files back. --full "
        "replaces them, and keeps them in a snapshot",
        in_quotes(shown->record.replica->peer), utc({.sec = shown->record.replica->taken})));
  return Admission{link, common ? common->id : 0};
}

Result<Admission> admit_reversal(const Open& options, const Offer& source,
                                 const meta::Volume& volume, const Snapshots& snapshots) {
  const meta::ReplicaMark* common = common_mark(source, snapshots, 0);
  if (!common)
    return invalid(
        "it is not a replica, and has no snapshot in common with this volume; choose another name");
  if (source.from_copy)
    return invalid(
        "it is not a replica, but this volume is; to reverse the direction, promote this one");
  if (source.generation <= volume.replica.generation && !(options.reverse && options.force))
    return invalid(
        "it has been promoted, so it is not overwritten. To keep its changes, run volume replicate "
        "--reverse from there; to give them up, pass --reverse --force here");
  if (!options.reverse)
    return invalid("it is the former source of this volume; --reverse makes it the replica");
  if (options.discard)  // the daemon checks this too, but only after the transfer
    ETCFS_CHECK(meta::check_not_held(volume));
  return Admission{common->link, options.full ? 0 : common->id};
}

}  // namespace

Result<Admission> admit(const Open& options, const Offer& source, const meta::Volume& destination,
                        const Snapshots& snapshots) {
  return destination.replica.copy_of != 0 ? admit_to_copy(options, source, destination, snapshots)
                                          : admit_reversal(options, source, destination, snapshots);
}

}  // namespace etcfs::replica
