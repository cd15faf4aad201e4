// Services: the families that this node serves, and its answers to the offers of other nodes
// (docs/architecture/forwarding.md).
//
// A service begins when this node has released all of the family, so its kernel has no copy. Until
// it ends, the kernel gets no names, attributes or listings to cache. A tenure is a part of a
// service in which the node holds the whole family exclusively, except for the files that it has
// lent. The start of any other release ends it. Its number is never used again, and nobody learns
// it before it has begun.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <vector>

#include "cluster/lock_service.h"
#include "fs/cache/contention_hints.h"
#include "fs/cache/metadata_cache.h"
#include "fs/forward/activity.h"
#include "fs/forward/messages.h"
#include "fs/forward/orphan_poll.h"
#include "fs/forward/registrations.h"
#include "fs/forward/routes.h"
#include "fs/options.h"

namespace etcfs::fs::forward {

class Services {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    const cluster::Membership& membership;
    peer::Channel& channel;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    const ContentionHints& hints;
    MetadataCache& cache;
    OpenFileTable& opens;
    const Policy& policy;
    Activity& activity;
    Routes& routes;
    Registrations& registrations;
    OrphanPoll& orphans;
    const FsOptions& options;
  };
  explicit Services(const Deps& deps) : d_(deps) {}

  // The lock's events. None of them blocks. If note_handoff() returns true, the release should keep
  // nothing, and a service follows it.
  bool note_handoff(Family family);
  void note_release_begun(Family family);
  void note_released(Family family, const LockRelease& release);

  // The current tenure, for a request. 0 if none begins soon. Blocks briefly.
  std::uint64_t await_tenure(Family family, bool change);
  bool has_tenure(Family family, std::uint64_t tenure) const;
  bool has_tenure(Family family) const;  // any

  // None of these blocks.
  void fail(Family family);  // ends the service, because this node's device delays the senders
  Verdict on_offer(const peer::PeerId& server, Family family);
  void on_end(const peer::PeerId& server, const Request& request);

  void stop();

 private:
  struct Service {
    const Family family;
    const Time began = rt::now();
    std::uint64_t tenure = 0;
    Review review = Review::kContinue;
    Load load{.window = rt::now()};
    Time offered{};
    bool offering = false;
    rt::Condition changed{};
  };

  bool may_forward(Family family) const;
  bool may_serve(Family family) const;
  bool has_private_file(Family family) const;
  std::vector<peer::PeerId> reachable_peers() const;
  std::vector<Verdict> broadcast(const Request& request);
  void run(const std::shared_ptr<Service>& service);
  void offer(Service& service);
  void begin_tenure(Service& service);
  void review(Service& service);
  static void end(Service& service, Review why);
  void withdraw(const Service& service);

  const Deps d_;
  std::set<Family> starting_;
  std::map<Family, std::shared_ptr<Service>> services_;
  std::uint64_t last_tenure_ = d_.options.generation << 32;
  bool stopping_ = false;
};

}  // namespace etcfs::fs::forward
