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
  job.owners = mark_.counting();
  txn.success.emplace_back(meta::PutOp{keys_.mark(id), meta::encode(mark_)});
}

Result<void> InheritedOwners::finish(VolumeId id, const JobBoard& board, Revision announced,
                                     Task& task, volume::BulkWriter& writer) const {
  if (limits_.empty()) return {};
  const auto put = [&writer](std::string key, std::string value) {
    return writer.put(std::move(key), std::move(value));
  };
  ETCFS_CHECK(volume::put_owner_records(keys_, id, limits_, tally_.sums(mark_.metadata), put));
  return board.await_acks(announced, [&task](const NodeName& node) {
    return task.wait_for("node " + in_quotes(node));
  });
}

Result<void> InheritedOwners::read_at(VolumeId source, Revision at) {
  ETCFS_TRY(const VolumeId id, catalog_.current_number(source, at));
  ETCFS_TRY(limits_, volume::owner_limits(catalog_, id, at));
  ETCFS_TRY(const auto mark, catalog_.get(keys_.mark(id), at));
  mark_.metadata = mark && meta::decode_owner_mark(mark->value).value_or({}).metadata;
  return {};
}

}  // namespace etcfs::fs
