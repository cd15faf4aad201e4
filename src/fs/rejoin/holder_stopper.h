// HolderStopper ends a rejoin. It has the holders of lost locks stopped, bars the services that
// have lost changes, and gives up the locks whose holders cannot work any more, so that their
// standbys take over (docs/architecture/rejoin.md).
#pragma once

#include <map>
#include <set>
#include <vector>

#include "fs/advisory/advisory.h"
#include "fs/durability/processes.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class HolderStopper {
 public:
  struct Deps {
    Processes* processes;  // may be null
    OpenFileTable& opens;
    Advisory& advisory;
    bool stop_lock_holders;
    bool refuse_dependents;
  };
  explicit HolderStopper(const Deps& deps) : d_(deps) {}

  void note_discarded(const Authors& authors);
  void note_unknown_author();  // it may have used an earlier serving process
  // For the journal, in case this process dies. run() then spares those who see a crash. Blocks.
  void bar_all_dependents();
  void mark_locks_unchecked();  // at the end of a rejoin that has lost changes
  // Blocks. False if the holder of some lost lock was not found.
  bool run(const StopHolders& stop);

 private:
  // A process that has taken a lock after an earlier rejoin does not depend on the older ones.
  std::map<Handle, Ino> new_failures() const;
  void record_failures();
  bool is_stopped(std::int32_t pid) const { return killed_.contains(pid) || barred_.contains(pid); }
  void identify_authors();
  bool counts_as_crashed(const Process& author) const;
  void bar_dependents();
  std::set<ProcessId> find_losers() const;
  std::vector<LegacyLock> find_useless_locks();
  bool is_useless(std::span<const ProcessDescriptor> holders, const std::set<std::int32_t>& failing,
                  const std::set<ProcessId>& losers) const;

  const Deps d_;
  std::map<ProcessRef, Time> lost_changes_;  // and when the first one was made
  Time rejoined_{};
  bool dependents_known_ = false;
  std::set<std::int32_t> killed_, barred_;
};

}  // namespace etcfs::fs
