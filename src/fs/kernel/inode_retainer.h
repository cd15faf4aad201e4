// InodeRetainer: keeps a file alive while the kernel uses it without having opened it: as a bind
// mount, an O_PATH descriptor, a FIFO, or between a path lookup and the request that follows.
//
// Such a file is at risk when it loses its last link here, or when this node releases its lock. The
// retainer then opens an internal handle, which counts like any open file: other nodes see its
// hold/ key, and a restarted process inherits it. See docs/architecture/inode-lifetime.md.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/kernel_references.h"
#include "fs/types.h"
#include "rt/rt.h"

namespace etcfs::fs {

class InodeRetainer {
 public:
  struct Files {  // none of these blocks
    std::function<Handle(Ino)> open;
    std::function<void(Handle)> close;
    std::function<bool(Ino)> at_risk;       // it has no link, or this node holds no lock on it
    std::function<bool(Ino)> open_by_user;  // it has a handle other than the retainer's
    // While the result lives, a writer that is short of space waits before it gets ENOSPC.
    std::function<std::shared_ptr<void>()> expect_free;
    // Tells the kernel which of these files, in ascending order, have no link.
    std::function<void(const std::vector<Ino>&)> announce_orphans;
  };
  InodeRetainer(KernelCache& kernel, KernelReferences& references, Files files);

  // Retains the file if it is at risk and the kernel may still use it. True if it is retained.
  bool protect(Ino ino);
  // For files whose lock is being released, once no lookup can return them any more: evicts the
  // idle ones from the kernel and retains the others. Blocks.
  void protect_unlocked(std::vector<Ino> files);
  // Returns those of the sorted files that the kernel may still use. Blocks.
  std::vector<Ino> evict_idle(std::vector<Ino> files);
  // True if a release of the file's lock would not retain it.
  bool is_idle(Ino ino);
  // For a handle of a previous process or epoch.
  void adopt(Ino ino, Handle handle) { retain(ino, handle, /*inherited=*/true); }
  void on_forget(Ino ino);
  // Waits briefly for the FORGET that follows an unlink, which later requests can overtake.
  void await_forget();

  void run();   // the background fiber, until stop()
  void stop();  // closes all handles
  bool may_use(Ino ino) { return references_.find(ino) || kernel_.has_inode(ino); }

 private:
  struct Retained {
    Handle handle = 0;
    Time since{}, next_check{};
    std::shared_ptr<void> expected_free;  // most files are retained for a moment only
    bool inherited = false;
  };
  void retain(Ino ino, Handle handle, bool inherited);
  bool in_use(Ino ino);
  void release(Ino ino);
  void note_still_used(Ino ino, Time at);
  void check_due();

  KernelCache& kernel_;
  KernelReferences& references_;
  Files files_;
  std::map<Ino, Retained> retained_;
  Ino newest_;  // retained last
  rt::Condition work_, forgotten_;
  bool idle_ = false, stopped_ = false;
};

}  // namespace etcfs::fs
