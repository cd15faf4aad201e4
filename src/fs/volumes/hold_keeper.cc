#include "fs/volumes/hold_keeper.h"

#include <fmt/format.h>

#include "base/log.h"
#include "base/text.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kHoldPollInterval = 20ms;

// The change that one request makes in each of its attempts.
class HoldChange {
 public:
  explicit HoldChange(const meta::ControlRequest& request)
      : tag_(request.hold), places_(request.operation == meta::ControlOperation::kPlaceHold) {}

  bool places() const { return places_; }

  Result<void> apply(meta::Holds& holds, std::string_view kind, std::string_view name) {
    if (places_) {
      holds.insert(tag_);
      if (holds.size() <= meta::kMaxHolds) return {};
      return invalid(fmt::format("{} {} has {} holds, and can have no more", kind, in_quotes(name),
                                 meta::kMaxHolds));
    }
    // An earlier attempt may have released it, and lost its reply.
    found_ = holds.erase(tag_) > 0 || found_;
    if (found_) return {};
    return Err(Reason::kNotFound,
               fmt::format("{} {} has no hold {}", kind, in_quotes(name), in_quotes(tag_)));
  }

  void record(std::string_view kind, Family number) const {
    ETCFS_LOG_INFO(places_ ? "hold placed" : "hold released", log::field("tag", in_quotes(tag_)),
                   log::field("on", kind), log::field("id", number.v));
  }

 private:
  const std::string& tag_;
  const bool places_;
  bool found_ = false;
};

}  // namespace

Result<void> check_hold_tag(std::string_view tag) {
  if (!tag.empty() && tag.size() <= meta::kMaxHoldBytes && escape_controls(tag) == tag) return {};
  return invalid(fmt::format("{} is not a valid tag: use 1 to {} bytes of printable text",
                             in_quotes(tag), meta::kMaxHoldBytes));
}

Result<VolumeEditor::Edited> HoldKeeper::change_volume(const meta::ControlRequest& request,
                                                       Task& task) const {
  HoldChange change(request);
  ETCFS_TRY(VolumeEditor::Edited edited,
            d_.editor.edit(request.volume, task, [&](VolumeId, meta::Volume& record, meta::Txn&) {
              return change.apply(record.holds, "volume", record.name);
            }));
  change.record("volume", edited.id);
  return edited;
}

// A removal locks the volume's record from before its check until it has put its job.
Result<void> HoldKeeper::exclude_removal(VolumeId lineage, Task& task, meta::Txn& txn) const {
  for (;; rt::sleep_for(kHoldPollInterval)) {
    ETCFS_TRY(const auto successor, d_.catalog.get(keys_.lineage(lineage)));
    VolumeId id = lineage;
    if (successor) {
      ETCFS_TRY(id.v, meta::decode_number(successor->value));
    }
    const std::string lock = keys_.job(JobKind::kChange, id);
    const std::string reclaim = keys_.job(JobKind::kReclaim, id);
    ETCFS_TRY(const auto locked, d_.catalog.get(lock));
    if (locked) {
      ETCFS_CHECK(task.wait_for("another command on the volume"));
      continue;
    }
    ETCFS_TRY(const auto removal, d_.catalog.get(reclaim));
    if (removal && meta::decode_job(removal->value).value_or({}).with_snapshots)
      return Err(Reason::kNotFound, "the snapshot is being removed with its volume");
    const Revision rolled_back = successor ? successor->mod_revision : Revision{};
    txn.compares.push_back(unchanged(keys_.lineage(lineage), rolled_back));
    txn.compares.push_back(unchanged(lock, {}));
    txn.compares.push_back(unchanged(reclaim, removal ? removal->mod_revision : Revision{}));
    return {};
  }
}

Result<meta::SnapshotInfo> HoldKeeper::change_snapshot(const meta::ControlRequest& request,
                                                       Task& task) const {
  const SnapshotId id = request.snapshot;
  for (HoldChange change(request);;) {
    ETCFS_TRY(auto stored, d_.catalog.snapshot(id));
    meta::Snapshot& record = stored.record;
    if (record.removed) return Reason::kNotFound;
    ETCFS_CHECK(change.apply(record.holds, "snapshot", record.name));
    meta::Txn txn{.compares = {unchanged(keys_.snapshot(id), stored.modified)},
                  .success = {meta::PutOp{keys_.snapshot(id), meta::encode(record)}}};
    if (change.places()) {
      txn.success.emplace_back(meta::DeleteOp{keys_.job(JobKind::kTemporary, id)});
      if (record.volume != VolumeId{}) ETCFS_CHECK(exclude_removal(record.volume, task, txn));
    }
    ETCFS_TRY(const auto done, d_.writer.attempt(std::move(txn)));
    if (!done) continue;
    change.record("snapshot", id);
    return meta::SnapshotInfo{.id = id, .record = std::move(record)};
  }
}

}  // namespace etcfs::fs
