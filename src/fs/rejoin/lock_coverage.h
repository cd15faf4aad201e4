// LockCoverage decides which uncommitted changes may rely on an advisory lock that is lost or has
// no proof: those made after it was taken, by its holders, their descendants or unidentified
// writers.
#pragma once

#include <map>
#include <optional>
#include <vector>

#include "fs/durability/processes.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

struct UnprovenLock {
  LockedHandle::Owner owner;
  LockOrigin origin;
};

class LockCoverage {
 public:
  // Without `processes`, every writer is unidentified.
  LockCoverage(Processes* processes, const OpenFileTable& opens)
      : processes_(processes), opens_(opens) {}

  // Both block.
  void add(const std::vector<UnprovenLock>& locks);
  // The earliest time at which a covered change may have been made. Empty if none is covered.
  std::optional<Time> first_covered(const Authors& authors);

 private:
  struct Holder {
    ProcessRef process;
    Time since = Time::max();
  };

  void add(const UnprovenLock& lock, std::span<const ProcessDescriptor> sharers);
  Time covered_from(const ProcessRef& process);
  bool await_identity(const ProcessRef& process);

  Processes* const processes_;
  const OpenFileTable& opens_;
  std::map<ProcessId, Holder> holders_;  // an unidentified one covers all processes
  std::map<ProcessRef, Time> covered_from_;
};

}  // namespace etcfs::fs
