// VolumeChanges: serves the requests of the feature `volume-changes`. It renames volumes and makes
// them read-only itself (docs/architecture/volume-changes.md). All functions block.
#pragma once

#include "fs/volumes/volume_flattener.h"
#include "fs/volumes/volume_replacer.h"

namespace etcfs::fs {

class VolumeChanges {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const VolumeEditor& editor;
    const VolumeEntries& entries;
    const VolumeReplacer& replacer;
    const VolumeFlattener& flattener;
  };
  explicit VolumeChanges(const Deps& deps) : d_(deps) {}

  Result<void> roll_back(const meta::ControlRequest& request, Task& task,
                         meta::ControlReply& reply) const {
    return d_.replacer.roll_back(request, task, reply);
  }
  Result<VolumeEditor::Edited> flatten(VolumeId id, Task& task) const {
    return d_.flattener.flatten(id, task);
  }
  Result<VolumeEditor::Edited> rename(const meta::ControlRequest& request, Task& task) const;
  // Returns once all nodes apply it. `more` changes the record in the same transaction.
  Result<VolumeEditor::Edited> set_read_only(VolumeId id, bool read_only,
                                             const VolumeEditor::Edit& more, Task& task) const;

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
