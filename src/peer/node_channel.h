// NodeChannel: the Channel of one epoch in one process. It listens once the filesystem has the
// feature, keeps its address and key published, and runs the services' handlers.
//
// Crash consequences: none. Peers see their calls end with kUnknown.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>

#include "peer/connection_pool.h"

namespace etcfs::peer {

class NodeChannel final : public Channel {
 public:
  static constexpr std::size_t kRequestsPerPeer = 1024, kRequestBytesPerPeer = 8 * kMiB;
  static constexpr std::size_t kMaxFibers = 4096;  // each stack takes two of the process's mappings

  // None of the functions may block.
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    PeerId self;
    Nanos ttl;
    bool resumed = false;  // an earlier process of this epoch may have sent requests
    std::function<bool()> has_feature;
    std::function<Time()> lease_deadline;
    std::function<bool(const PeerId&)> is_current;
    std::function<void(const Contact&)> publish;  // one attempt to write live/<node>
  };
  // Without a transport, the channel stays off.
  NodeChannel(Deps deps, std::unique_ptr<Transport> transport);
  ~NodeChannel() override;

  // None of these blocks.
  void start();
  void epoch_raised();  // of another node
  void close();         // ends all connections, and makes no more
  void stop();          // also kills the handlers; not from one of them
  // The epoch must last until then, because a peer may still apply one of its requests.
  Time requests_expire() const;
  void publish_metrics() const;

  bool enabled() const override { return contact_ && !closed_; }
  bool reachable(const PeerId& peer) override;
  Reply call(const PeerId& peer, Service service, std::string payload, Time deadline) override;
  void serve(Service service, Handler handler) override;
  void on_lost(Service service, std::function<void(const PeerId&)> lost) override;

 private:
  struct Server {
    std::shared_ptr<const Handler> handler;
    std::function<void(const PeerId&)> lost;
    std::size_t running = 0;
  };

  class PendingCall;

  void listen();
  void maintain();  // the fiber
  bool published() const;
  void dispatch(Incoming request);
  void answer(Incoming& request);  // blocks
  void report_lost(const PeerId& peer);

  const Deps d_;
  const Nanos lifetime_;
  std::unique_ptr<Transport> transport_;
  std::optional<Contact> contact_;  // once it listens
  std::string listen_failure_;      // the last one that was logged
  bool closed_ = false;
  std::map<Service, Server> servers_;
  std::size_t calls_ = 0;
  Time unresolved_until_{};
  rt::Condition wake_, handler_returned_;
  Directory directory_;
  std::optional<ConnectionPool> pool_;  // once it listens
  rt::Group fibers_;
};

}  // namespace etcfs::peer
