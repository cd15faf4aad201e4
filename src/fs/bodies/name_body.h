// NameBody: any change of a directory's entries, as a value. The node that has the request applies
// it, or the node that serves the directory does.
#pragma once

#include "fs/bodies/entry_body.h"
#include "fs/bodies/rename_body.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

struct NameChange {
  enum class What : std::uint8_t { kMake, kLink, kUnlink, kRmdir, kRename };

  bool adds_name() const { return what == What::kMake || what == What::kLink; }
  Access access() const {
    return adds_name()             ? Access::kCreate
           : what == What::kRename ? Access::kRewrite
                                   : Access::kDelete;
  }
  RenameRequest rename() const { return {place, target, mode, whiteout}; }

  What what = What::kMake;
  Place place;     // for kRename, the source
  NewInode inode;  // for kMake
  Ino file;        // for kLink
  // For kRename.
  Place target;
  RenameMode mode = RenameMode::kReplace;
  bool whiteout = false;
};

struct ChangedNames {
  StepNo step;
  NamedInode named;  // if the change adds a name
  Renamed renamed;
};

class NameBody {
 public:
  struct Deps {
    EntryBody& entries;
    RenameBody& renames;
  };
  explicit NameBody(const Deps& deps) : d_(deps) {}

  // Does not block. See RenameBody for kWouldBlock.
  Result<ChangedNames> apply(Attempt& a, const Identity& who, const NameChange& change,
                             NameBarrier& barrier) {
    using What = NameChange::What;
    ChangedNames out;
    if (change.what == What::kRename) {
      ETCFS_TRY(out.renamed, d_.renames.rename(a, who, change.rename(), barrier));
      out.step = out.renamed.step;
    } else if (change.adds_name()) {
      ETCFS_TRY(out.named, change.what == What::kLink
                               ? d_.entries.link(a, change.file, change.place, barrier)
                               : d_.entries.create(a, who, change.place, change.inode));
      out.step = out.named.step;
    } else {
      ETCFS_TRY(out.step, change.what == What::kRmdir ? d_.entries.rmdir(a, who, change.place)
                                                      : d_.entries.unlink(a, who, change.place));
    }
    return out;
  }

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
