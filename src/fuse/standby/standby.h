// Standby: attends to the mount while a restarted serving process waits for etcd or for its epoch.
//
// It answers probes (probes.h) and lets killed callers go. It reads all other requests and leaves
// them in the request journal, from which the session replays them.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <vector>

#include "fs/legacy.h"
#include "fuse/recovery/request_journal.h"
#include "fuse/standby/probes.h"
#include "rt/periodic.h"

namespace etcfs::fuse {

class Standby {
 public:
  // `fd` is the non-blocking FUSE device. Standby must be destroyed before a session reads it.
  Standby(int fd, int request_journal, fs::MountSummary summary, const fs::Legacy& legacy);
  ~Standby();
  Standby(const Standby&) = delete;
  Standby& operator=(const Standby&) = delete;

 private:
  using Slot = RequestJournal::Slot;
  void attend(Slot slot);
  void read_request();
  void stop_reading();
  bool needs_handler(const fuse_in_header& request) const;
  bool release_if_dying(Slot slot);

  const int fd_;
  const fs::MountSummary summary_;
  std::set<std::uint64_t> applied_, lock_owners_;  // of the previous process
  RequestJournal journal_;
  std::vector<Slot> waiting_;
  bool reading_ = true;
  rt::Periodic checker_;
};

}  // namespace etcfs::fuse
