#include "fs/volumes/inherited_owners.h"

#include "base/text.h"

namespace etcfs::fs {

Result<void> InheritedOwners::read(VolumeId source) {
  for (;;) {
    ETCFS_TRY(const Revision at, catalog_.revision());
    const Result<void> done = read_at(source, at);
    if (done || done.error() != Reason::kCompacted) return done;
  }
}

void InheritedOwners::announce(VolumeId id, meta::Job& job, meta::Txn& txn) const {
  if (limits_.empty()) return;
  job.owners = meta::OwnerCounting::kStart;
  txn.success.emplace_back(meta::PutOp{keys_.mark(id), meta::encode_owner_mark(true)});
}

Result<void> InheritedOwners::finish(VolumeId id, const JobBoard& board, Revision announced,
                                     Task& task, volume::BulkWriter& writer) const {
  if (limits_.empty()) return {};
  const auto put = [&writer](std::string key, std::string value) {
    return writer.put(std::move(key), std::move(value));
  };
  ETCFS_CHECK(volume::put_owner_records(keys_, id, limits_, tally_.sums(), put));
  return board.await_acks(announced, [&task](const NodeName& node) {
    return task.wait_for("node " + in_quotes(node));
  });
}

Result<void> InheritedOwners::read_at(VolumeId source, Revision at) {
  ETCFS_TRY(const VolumeId id, catalog_.current_number(source, at));
  ETCFS_TRY(limits_, volume::owner_limits(catalog_, id, at));
  return {};
}

}  // namespace etcfs::fs
