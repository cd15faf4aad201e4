#include "fs/volumes/volume_changes.h"

#include "base/log.h"
#include "base/text.h"

namespace etcfs::fs {

Result<VolumeEditor::Edited> VolumeChanges::rename(const meta::ControlRequest& request,
                                                   Task& task) const {
  ETCFS_TRY(const VolumeEditor::Lock lock, d_.editor.lock(request.volume, task, {}));
  VolumeEditor::Edited renamed{lock.id, lock.record};
  renamed.record.parent = request.parent;
  renamed.record.name = request.name;
  const auto store = [&](Attempt&, Transaction& txn) -> Result<void> {
    txn.step().put(d_.catalog.keys().volume(lock.id), meta::encode(renamed.record));
    d_.editor.release(lock, txn.step());
    return {};
  };
  if (const auto moved = d_.entries.move(lock.id, lock.record, renamed.record, store); !moved) {
    (void)d_.editor.unlock(lock, task);
    return moved.failure();
  }
  ETCFS_LOG_INFO("volume renamed", log::field("name", in_quotes(request.name)),
                 log::field("previous", in_quotes(lock.record.name)),
                 log::field("volume", lock.id.v));
  return renamed;
}

Result<VolumeEditor::Edited> VolumeChanges::set_read_only(VolumeId id, bool read_only,
                                                          const VolumeEditor::Edit& more,
                                                          Task& task) const {
  const auto edit = [&](VolumeId now, meta::Volume& record, meta::Txn& txn) -> Result<void> {
    if (record.replica.copy_of != 0 && !read_only)
      return invalid("the volume is the replica of another; promote it to make it writable");
    record.read_only = read_only;
    return more ? more(now, record, txn) : Result<void>();
  };
  ETCFS_TRY(const VolumeEditor::Lock lock,
            d_.editor.lock(id, task, edit, VolumeEditor::Nodes::kAsInRecord));
  ETCFS_LOG_INFO(read_only ? "volume made read-only" : "volume made writable",
                 log::field("name", in_quotes(lock.record.name)), log::field("volume", lock.id.v));
  ETCFS_CHECK(d_.editor.unlock(lock, task));
  return VolumeEditor::Edited{lock.id, lock.record, lock.at};
}

}  // namespace etcfs::fs
