// ConnectionPool: at most one open connection to each peer, made on demand by either side.
//
// Both sides may dial at once. The node with the smaller name therefore chooses: it welcomes the
// first connection that the other offers, and closes the rest. No request travels before that, so a
// duplicate never interrupts a call.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "peer/connection.h"
#include "peer/directory.h"

namespace etcfs::peer {

// What the running handlers of one peer hold, on all of its connections so far.
struct Load {
  std::size_t requests = 0, bytes = 0;
};

struct Incoming {
  PeerId sender;
  std::shared_ptr<Connection> connection;
  std::shared_ptr<Load> load;
  Frame frame;
};

class ConnectionPool {
 public:
  struct Deps {
    Transport& transport;  // not used after close()
    const Directory& directory;
    rt::Group& fibers;
    PeerId self;
    Nanos lifetime;
    // These must not block.
    std::function<void(Incoming)> on_request;
    std::function<void(const PeerId&)> on_lost;
  };
  explicit ConnectionPool(Deps deps) : d_(std::move(deps)) {}

  void start();  // once the transport listens
  void close();  // for good; does not block

  // The open connection, or null. In that case it dials, unless it is backing off.
  std::shared_ptr<Connection> find(const PeerId& id);
  // The same, but waits for the attempt if the last one has not failed.
  std::shared_ptr<Connection> obtain(const PeerId& id, Time deadline);
  // Closes the connections of ended epochs and replaced processes. Does not block.
  void review();

  std::size_t connected() const;
  std::size_t unreachable() const;

 private:
  struct Peer {
    PeerId id;
    Contact contact;
    std::vector<std::shared_ptr<Connection>> connections;  // including `open`
    std::shared_ptr<Connection> open;
    std::shared_ptr<Load> load = std::make_shared<Load>();
    bool dialing = false;
    unsigned failures = 0;  // in a row
    Time retry_at{};
    rt::Condition changed;

    bool connected() const { return open && !open->closed(); }
    bool connecting() const { return dialing || !connections.empty(); }
  };
  using PeerRef = std::shared_ptr<Peer>;

  PeerRef find_peer(const PeerId& id);
  void dial(const PeerRef& peer);  // blocks for the life of the connection
  void admit(std::unique_ptr<Link> link);
  std::shared_ptr<Connection> add(Peer& peer, std::unique_ptr<Link> link);
  void run(Peer& peer, const std::shared_ptr<Connection>& connection, bool dialed);  // blocks
  bool negotiate(Peer& peer, const std::shared_ptr<Connection>& connection);         // blocks
  void note_failure(Peer& peer, const std::string& why);
  void monitor();  // blocks while there are connections

  const Deps d_;
  std::map<PeerId, PeerRef> peers_;
  bool closed_ = false, monitoring_ = false;
};

}  // namespace etcfs::peer
