#include "fs/volumes/volume_editor.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kLockedRecordPause = 20ms;

}  // namespace

Result<VolumeEditor::Edited> VolumeEditor::edit(VolumeId volume, Task& task,
                                                const Edit& edit) const {
  for (VolumeId lineage = volume;;) {
    ETCFS_TRY(const VolumeId id, d_.catalog.current_number(lineage));
    auto stored = d_.catalog.volume(id);
    if (stored) lineage = stored->record.lineage_of(id);
    const std::string lock = keys_.job(JobKind::kChange, id);
    ETCFS_TRY(const bool removed, d_.catalog.is_being_reclaimed(id));
    if (removed || !stored) {
      ETCFS_TRY(const VolumeId successor, d_.catalog.current_number(lineage));
      if (successor != id) continue;
      return stored ? Reason::kNotFound : stored.error();
    }
    ETCFS_TRY(const auto locked, d_.catalog.get(lock));
    if (locked) {
      ETCFS_CHECK(task.wait_for("another command on the volume"));
      rt::sleep_for(kLockedRecordPause);
      continue;
    }
    meta::Txn txn{.compares = {unchanged(keys_.volume(id), stored->modified), unchanged(lock, {}),
                               unchanged(keys_.job(JobKind::kReclaim, id), {})}};
    ETCFS_CHECK(edit(id, stored->record, txn));
    txn.success.emplace_back(meta::PutOp{keys_.volume(id), meta::encode(stored->record)});
    ETCFS_TRY(const auto at, d_.writer.attempt(std::move(txn)));
    if (at) return Edited{id, std::move(stored->record), *at};
  }
}

}  // namespace etcfs::fs
