// Endpoint: receives the messages of other nodes about forwarded operations and loans, and the
// events of the lock service, and passes each to its class.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "fs/forward/executor.h"
#include "fs/forward/forwarder.h"
#include "fs/forward/negotiator.h"
#include "fs/handoff/family_lock_client.h"

namespace etcfs::fs::forward {

class Endpoint final : public FamilyLockClient {
 public:
  struct Deps {
    peer::Channel& channel;
    cluster::LockService& locks;
    MetadataCache& cache;
    Routes& routes;
    LeasedAnswers& leased;
    Registrations& registrations;
    Forwarder& forwarder;
    OrphanPoll& orphans;
    Services& services;
    Negotiator& negotiator;
    const Executor::Deps& executors;
  };
  Endpoint(const FamilyLockClient::Deps& locks, const Deps& deps)
      : FamilyLockClient(locks), d_(deps) {}

  void start();
  // Precedes Lifecycle::close(). Ends the services, so that their requests are refused.
  void close();
  void stop();  // follows it; blocks

  void on_granted(Family f, const LockModes& before, const LockModes& now,
                  cluster::GrantData data) override;
  void on_handoff(Family f, std::size_t waiters) override { d_.negotiator.on_handoff(f, waiters); }
  bool is_served_elsewhere(Family f) const override { return d_.routes.find(f) != nullptr; }
  std::string answer_query(Family f, const FileModes& files) override;
  LockModes choose_keep(Family f, const LockModes& held, const LockModes& most,
                        const LockModes& asked, bool spread) override;
  std::vector<meta::Mutation> prepare_release(Family f, const LockRelease& release) override;
  void on_released(Family f, const LockRelease& release) override;

 private:
  Reply handle(const peer::Request& from, const Request& request);
  meta::LoanReply handle(const peer::PeerId& from, const meta::LoanRequest& request);

  const Deps d_;
};

}  // namespace etcfs::fs::forward
