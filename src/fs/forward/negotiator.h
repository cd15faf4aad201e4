// Negotiator: decides with the other nodes who serves a family (docs/architecture/sharing.md). It
// asks for their usage when this node hands a lock on, and answers their questions and offers. No
// public member blocks.
#pragma once

#include <set>

#include "fs/forward/services.h"

namespace etcfs::fs::forward {

class Negotiator {
 public:
  struct Deps {
    const meta::Guard& guard;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    Lifecycle& lifecycle;
    const MetadataCache& cache;
    Candidacy& candidacy;
    Decisions& decisions;
    Routes& routes;
    Registrations& registrations;
    Services& services;
  };
  explicit Negotiator(const Deps& deps) : d_(deps) {}

  void on_handoff(Family family, std::size_t waiters);

  Reply on_ask(const peer::PeerId& asker, Family family);
  Reply on_offer(const peer::PeerId& server, Family family);
  Reply on_join(const Request& request);
  void on_end(const peer::PeerId& server, const Request& request);

 private:
  bool is_taken(Family family) const {
    return d_.services.serves(family) || d_.routes.find(family);
  }
  void consider(Family family);
  void note_moving(Family family);
  bool declines(const peer::PeerId& server, Family family) const;

  const Deps d_;
  cluster::Sharing& sharing_ = d_.locks.sharing();
  std::set<Family> considered_;  // a fiber asks about these
  bool connected_ = false;
};

}  // namespace etcfs::fs::forward
