#include "peer/connection_pool.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::peer {
namespace {

constexpr Nanos kFirstBackoff = 25ms, kLongestBackoff = 5s;
// Fewer failures are normal while a peer restarts, or has not yet read this node's key.
constexpr unsigned kFailuresToReport = 3;
constexpr Nanos kReportedFor = 60s;
constexpr std::size_t kConnectionsPerPeer = 4;

}  // namespace

void ConnectionPool::start() {
  d_.fibers.spawn([this] {
    while (true) admit(d_.transport.accept());
  });
}

void ConnectionPool::close() {
  closed_ = true;
  review();
}

void ConnectionPool::review() {
  std::erase_if(peers_, [this](const auto& item) {
    Peer& peer = *item.second;
    const bool ended = closed_ || d_.directory.has_ended(peer.id);
    // A record is absent while its etcd lease is replaced, which says nothing about the process.
    const Contact* contact = d_.directory.find_contact(peer.id);
    if (!ended && (!contact || *contact == peer.contact)) return false;
    for (const auto& connection : peer.connections) connection->close();
    peer.contact = ended ? Contact{} : *contact;
    peer.failures = 0;
    peer.retry_at = {};
    peer.changed.notify_all();
    return ended;
  });
}

ConnectionPool::PeerRef ConnectionPool::find_peer(const PeerId& id) {
  if (const auto known = peers_.find(id); known != peers_.end()) return known->second;
  const Contact* contact = d_.directory.find_contact(id);
  if (closed_ || !contact || id.node == d_.self.node) return nullptr;
  const auto peer = std::make_shared<Peer>();
  peer->id = id;
  peer->contact = *contact;
  return peers_[id] = peer;
}

std::shared_ptr<Connection> ConnectionPool::find(const PeerId& id) {
  const PeerRef peer = find_peer(id);
  if (!peer) return nullptr;
  if (peer->connected()) return peer->open;
  if (!peer->connecting() && rt::now() >= peer->retry_at) {
    peer->dialing = true;
    d_.fibers.spawn([this, peer] { dial(peer); });
  }
  return nullptr;
}

std::shared_ptr<Connection> ConnectionPool::obtain(const PeerId& id, Time deadline) {
  const PeerRef peer = find_peer(id);
  if (!peer) return nullptr;
  const Time limit = std::min(deadline, rt::now() + d_.lifetime);
  while (!peer->contact.key.empty()) {
    if (auto connection = find(id)) return connection;
    if (peer->failures > 0 || !peer->changed.wait_until(limit)) break;
  }
  return nullptr;
}

void ConnectionPool::dial(const PeerRef& peer) {
  const Contact contact = peer->contact;
  if (contact.key.empty()) return;  // its epoch has ended, or the pool is closed
  auto link = d_.transport.connect(contact.address, rt::now() + d_.lifetime);
  peer->dialing = false;
  peer->changed.notify_all();
  if (contact != peer->contact) return;
  if (!link) return note_failure(*peer, link.message());
  if ((*link)->peer_key() != contact.key)
    return note_failure(*peer, "another process answers at its address");
  run(*peer, add(*peer, std::move(*link)), /*dialed=*/true);
}

void ConnectionPool::admit(std::unique_ptr<Link> link) {
  const std::optional<PeerId> id = d_.directory.find_owner(link->peer_key());
  const PeerRef peer = id ? find_peer(*id) : nullptr;
  if (!peer || peer->connections.size() >= kConnectionsPerPeer)
    return metrics::add(metrics::Counter::kPeerConnectionsRefused);
  d_.fibers.spawn([this, peer, connection = add(*peer, std::move(link))] {
    run(*peer, connection, /*dialed=*/false);
  });
}

std::shared_ptr<Connection> ConnectionPool::add(Peer& peer, std::unique_ptr<Link> link) {
  if (!std::exchange(monitoring_, true)) d_.fibers.spawn([this] { monitor(); });
  return peer.connections.emplace_back(std::make_shared<Connection>(std::move(link), d_.lifetime));
}

void ConnectionPool::run(Peer& peer, const std::shared_ptr<Connection>& connection, bool dialed) {
  const bool opened = negotiate(peer, connection);
  while (std::optional<Frame> frame = connection->receive())
    if (frame->type == FrameType::kRequest)
      d_.on_request({peer.id, connection, peer.load, std::move(*frame)});
  std::erase(peer.connections, connection);
  if (peer.open == connection) peer.open.reset();
  peer.changed.notify_all();
  if (connection->peer_key() == peer.contact.key) {
    if (!connection->fault().empty())
      note_failure(peer, connection->fault());
    else if (dialed && !opened && !peer.connecting())
      note_failure(peer, "it has refused the connection");
  }
  if (opened) d_.on_lost(peer.id);
}

// Either opens or closes the connection.
bool ConnectionPool::negotiate(Peer& peer, const std::shared_ptr<Connection>& connection) {
  const bool chooses = d_.self.node < peer.id.node;
  if (!chooses) connection->send({.type = FrameType::kHello});
  const std::optional<Frame> frame = connection->receive();
  if (!frame) return false;
  if (frame->type != (chooses ? FrameType::kHello : FrameType::kWelcome)) {
    connection->close("it does not follow the protocol");
    return false;
  }
  if (chooses && peer.connected()) {
    // Both sides have dialed, or the peer has dropped the open one. Pings will tell.
    peer.open->use();
    connection->close();
    return false;
  }
  if (chooses) connection->send({.type = FrameType::kWelcome});
  if (peer.open) peer.open->close();
  peer.open = connection;
  if (std::exchange(peer.failures, 0) >= kFailuresToReport)
    ETCFS_LOG_INFO("a peer is reachable again", log::field("peer", peer.id.node));
  peer.retry_at = {};
  peer.changed.notify_all();
  return true;
}

void ConnectionPool::note_failure(Peer& peer, const std::string& why) {
  if (peer.connected()) return;
  metrics::add(metrics::Counter::kPeerConnectionFailures);
  const Nanos backoff = kFirstBackoff * (1 << std::min(peer.failures, 10U));
  peer.retry_at = rt::now() + std::min(backoff, kLongestBackoff);
  ETCFS_LOG_DEBUG("a connection to a peer has failed", log::field("peer", peer.id.node),
                  log::field("why", why));
  if (++peer.failures == kFailuresToReport)
    ETCFS_LOG_WARN("cannot reach a peer, so shared work is slower; run etcfsctl doctor",
                   log::field("peer", peer.id.node), log::field("address", peer.contact.address),
                   log::field("why", why));
}

void ConnectionPool::monitor() {
  while (monitoring_) {
    rt::sleep_for(d_.lifetime / Connection::kTicksPerLifetime);
    monitoring_ = false;
    for (const auto& [id, peer] : peers_) {
      if (peer->open && peer->load->requests > 0) peer->open->use();
      for (const auto& connection : peer->connections) connection->tick();
      monitoring_ = monitoring_ || !peer->connections.empty();
    }
  }
}

std::size_t ConnectionPool::connected() const {
  return std::ranges::count_if(peers_, [](const auto& item) { return item.second->connected(); });
}

std::size_t ConnectionPool::unreachable() const {
  return std::ranges::count_if(peers_, [](const auto& item) {
    const Peer& peer = *item.second;
    return peer.failures >= kFailuresToReport && rt::now() < peer.retry_at + kReportedFor;
  });
}

}  // namespace etcfs::peer
