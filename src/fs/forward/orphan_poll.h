// OrphanPoll: asks the senders of a family which of its orphans they use, before the holder deletes
// them (docs/architecture/forwarding.md). It runs on any holder, whether or not that serves the
// family. An orphan is in use on no sender once each has said so, has died or has left without an
// open reference, and no request can find it afterwards. A sender that uses one looks after it.
#pragma once

#include <map>
#include <set>
#include <vector>

#include "block/space.h"
#include "fs/forward/messages.h"
#include "fs/forward/registrations.h"
#include "fs/lifetime/orphan_reaper.h"

namespace etcfs::fs::forward {

class OrphanPoll {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    peer::Channel& channel;
    block::Space& space;
    Lifecycle& lifecycle;
    const MetadataCache& cache;
    OpenReferences& open_refs;
    OrphanReaper& reaper;
    Registrations& registrations;
  };
  explicit OrphanPoll(const Deps& deps) : d_(deps) {}

  // Neither blocks. The caller of add() holds the orphan's exclusive lock.
  void add(const FamilyState& fam, Ino orphan);
  // Outside a service, reads etcd from time to time until the family's senders have left.
  void follow_senders(Family family);

 private:
  struct Batch {
    std::set<Ino> orphans;
    std::set<peer::PeerId> senders;
    std::shared_ptr<block::Space::PendingFree> pending;  // delays ENOSPC
  };
  void run(Family family);
  Result<void> settle(Family family, Batch& batch);
  bool ask(const peer::PeerId& sender, Family family, Batch& batch);

  const Deps d_;
  std::map<Family, Batch> next_;  // of the families whose fiber runs
  std::set<Family> followed_;
};

}  // namespace etcfs::fs::forward
