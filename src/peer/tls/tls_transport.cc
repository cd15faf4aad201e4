#include "peer/tls/tls_transport.h"

#include <algorithm>
#include <deque>
#include <map>
#include <optional>

#include "base/metrics.h"
#include "peer/tls/tls_link.h"

namespace etcfs::peer {
namespace {

// A handshake takes about a millisecond of the event loop, so their rate is limited after a burst.
constexpr Nanos kAcceptInterval = 10ms;
constexpr Nanos kAcceptBurst = kAcceptInterval * static_cast<int>(kHandshakesAtMost);
constexpr Nanos kAcceptFailurePause = 100ms;  // the descriptor table may be full

class TlsTransport final : public Transport {
 public:
  explicit TlsTransport(TlsOptions options) : options_(std::move(options)) {}
  ~TlsTransport() override { fibers_.kill(); }

  Result<Contact> listen() override {
    ETCFS_CHECK(make_identity());
    ETCFS_TRY(const std::string host, options_.address.empty()
                                          ? source_address(options_.etcd_ports, options_.etcd_hosts)
                                          : Result<std::string>(options_.address));
    for (unsigned port = options_.ports.first; port <= options_.ports.last; port++) {
      const input::Endpoint address{host, static_cast<std::uint16_t>(port)};
      auto socket = Socket::listen(address);
      if (!socket && socket.error() == Reason::kBusy) continue;
      if (!socket) return socket.failure();
      listener_ = std::move(*socket);
      fibers_.spawn([this] { accept_sockets(); });
      return Contact{address.authority(), identity_->key()};
    }
    return Err(Reason::kBusy, "no port of " + options_.ports.text() + " is free on " + host +
                                  "; change peer-ports");
  }

  std::unique_ptr<Link> accept() override {
    accepted_.wait([this] { return !links_.empty(); });
    std::unique_ptr<Link> link = std::move(links_.front());
    links_.pop_front();
    return link;
  }

  Result<std::unique_ptr<Link>> connect(const std::string& address, Time deadline) override {
    ETCFS_CHECK(make_identity());
    ETCFS_TRY(const input::Endpoint endpoint, input::parse_listen_address(address));
    ETCFS_TRY(auto socket, Socket::connect(endpoint, deadline));
    ETCFS_TRY(SslSession session, identity_->new_session());
    auto link = std::make_unique<TlsLink>(std::move(socket), std::move(session));
    ETCFS_CHECK(link->handshake(TlsLink::Role::kClient, deadline));
    return std::unique_ptr<Link>(std::move(link));
  }

 private:
  Result<void> make_identity() {
    if (identity_) return {};
    ETCFS_TRY(identity_, TlsIdentity::generate());
    return {};
  }

  void accept_sockets() {
    for (Time next{};; rt::sleep_until(next)) {
      auto socket = listener_->accept();
      next = std::max(next, rt::now() - kAcceptBurst) + kAcceptInterval;
      if (socket)
        start_handshake(std::move(*socket));
      else
        next = rt::now() + kAcceptFailurePause;
    }
  }

  // Dropping the oldest keeps idle connections from shutting out a peer.
  void start_handshake(std::unique_ptr<Socket> socket) {
    auto session = identity_->new_session();
    if (!session) return;
    if (handshakes_.size() >= kHandshakesAtMost) {
      const auto oldest = std::next(handshakes_.begin(), handshakes_.size() - kHandshakesAtMost);
      oldest->second->close();
    }
    const std::uint64_t number = ++last_handshake_;
    handshakes_[number] = std::make_unique<TlsLink>(std::move(socket), std::move(*session));
    fibers_.spawn([this, number] {
      const Time deadline = rt::now() + options_.handshake_timeout;
      const Result<void> done = handshakes_[number]->handshake(TlsLink::Role::kServer, deadline);
      std::unique_ptr<TlsLink> link = std::move(handshakes_.extract(number).mapped());
      if (!done) return metrics::add(metrics::Counter::kPeerConnectionsRefused);
      links_.push_back(std::move(link));
      accepted_.notify_all();
    });
  }

  const TlsOptions options_;
  std::optional<TlsIdentity> identity_;
  std::unique_ptr<Socket> listener_;
  std::map<std::uint64_t, std::unique_ptr<TlsLink>> handshakes_;  // oldest first
  std::uint64_t last_handshake_ = 0;
  std::deque<std::unique_ptr<Link>> links_;
  rt::Condition accepted_;
  rt::Group fibers_{rt::Runtime::current(), "tls transport"};
};

}  // namespace

std::unique_ptr<Transport> make_tls_transport(TlsOptions options) {
  return std::make_unique<TlsTransport>(std::move(options));
}

}  // namespace etcfs::peer
