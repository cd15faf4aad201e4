// Services: the families that this node serves (docs/architecture/forwarding.md).
//
// While a service lasts, the kernel gets no names, attributes or listings to cache. The node first
// releases all of the family, so that the kernel has no older copy either. A tenure is a part of a
// service in which the node then holds the whole family exclusively, except for the files that it
// has lent. The start of any other release ends it. Its number is never used again, and nobody
// learns it before it has begun.
#pragma once

#include <map>
#include <memory>

#include "fs/forward/candidacy.h"
#include "fs/forward/orphan_poll.h"
#include "fs/forward/registrations.h"
#include "fs/forward/routes.h"
#include "fs/forward/service_load.h"

namespace etcfs::fs::forward {

class Services {
 public:
  struct Deps {
    ForwardingCoherence& kernel;
    const meta::Guard& guard;
    peer::Channel& channel;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    Candidacy& candidacy;
    Decisions& decisions;
    Routes& routes;
    Registrations& registrations;
    OrphanPoll& orphans;
    std::uint64_t generation;
  };
  explicit Services(const Deps& deps) : d_(deps) {}

  // No member blocks unless it says so. The caller of begin() has found no obstacle.
  void begin(Family family);
  // Begins to serve `family` because an operation uses it together with `served`. False if this
  // node cannot.
  bool begin_beside(Family family, Family served);
  // The same for a request, unless a node with a lower name serves `family`: that one is asked to
  // take `served` over. True if `family` has a tenure. Blocks briefly.
  bool join(Family family, Family served);
  // Asks the node that serves `served` to serve `family` too. Blocks briefly.
  bool ask_to_join(peer::PeerId server, Family family, Family served);
  void note_together(Family one, Family other);  // their services end together
  // Gives this node a directory's exclusive lock, with no copy in its kernel, for a forwarded
  // rmdir. The kernel gets no copy while the result lives. Null after a failure. Blocks briefly.
  std::shared_ptr<void> enclose(Family family);

  bool serves(Family family) const { return !services_.empty() && services_.contains(family); }
  bool is_continuing(Family family) const;
  void end(Family family, Cause why);
  void stop();

  // The lock's events.
  void note_release_begun(Family family);
  void note_released(Family family);

  // The current tenure, for a request. 0 if none begins soon. Blocks briefly.
  std::uint64_t await_tenure(Family family);
  bool has_tenure(Family family, std::uint64_t tenure) const;
  bool has_tenure(Family family) const;  // any

  // For the policy. All three ignore a family that this node does not serve.
  void note_usage(Family family, const NodeName& node, const std::vector<float>& usage);
  void note_access(const NodeName& node, Ino ino, bool exclusive);
  void note_own_access(Ino ino, bool exclusive) {
    if (!services_.empty()) note_access(d_.guard.node(), ino, exclusive);
  }

 private:
  // The services that are used together.
  struct Group {
    std::map<Family, double> gains;  // of moving the lock
    Time reviewed = rt::now();
    Nanos forgone{};  // the sum of those gains over time
    bool over = false;
  };
  struct Service {
    const Family family;
    ServiceLoad load;
    std::shared_ptr<Group> group;
    std::uint64_t tenure = 0;
    std::optional<Cause> ended{};
    Time requested = rt::now(), conflicted = rt::now(), offered{}, first_tenure{};
    bool offering = false;
    rt::Condition changed{};
  };

  Service* find(Family family) const;
  void begin(Family family, Family beside);  // joins the group of `beside`, unless that is empty
  void run(const std::shared_ptr<Service>& service);
  void offer(Service& service);
  bool clear_kernel(Family family);
  void begin_tenure(Service& service);
  void review(Service& service);
  static void end(Service& service, Cause why);
  void withdraw(const Service& service);
  Nanos patience(Nanos usual) const;

  const Deps d_;
  cluster::Sharing& sharing_ = d_.locks.sharing();
  std::map<Family, std::shared_ptr<Service>> services_;
  std::uint64_t last_tenure_ = d_.generation << 32;
};

}  // namespace etcfs::fs::forward
