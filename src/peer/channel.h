// Channel: requests from one node to another (docs/architecture/peer-channel.md). It is an
// accelerator: any message can be lost, so each user has a way to proceed through etcd alone.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::peer {

inline constexpr std::size_t kMaxPayloadBytes = 256 * kKiB;

// One epoch of a node. A restarted serving process continues the epoch.
struct PeerId {
  NodeName node;
  Epoch epoch;
  auto operator<=>(const PeerId&) const = default;
};

// The numbers are part of the wire format.
enum class Service : std::uint8_t {
  kAdvisoryLocks = 1,
  kForwarding = 2,
  kLoans = 3,
  kSizes = 4,
  kDirectoryLocks = 5
};

struct Request {
  PeerId sender;  // authenticated
  // Until this time on the receiver's clock, the sender's epoch cannot have ended. A handler
  // applies the request only before it, and does not block between the test and the change (I7).
  Time valid_until;
  std::string payload;
};

enum class Delivery : std::uint8_t {
  kReplied,
  kNotSent,  // no handler has run or will run
  kUnknown,  // a handler may have run, or may still run
};

struct Reply {
  Delivery delivery = Delivery::kNotSent;
  std::string payload;  // with kReplied
};

class Channel {
 public:
  // Runs in a fiber of its own and may block. Returns the reply's payload.
  using Handler = std::function<std::string(const Request&)>;

  virtual ~Channel() = default;

  // Whether this node accepts connections.
  virtual bool enabled() const = 0;
  // Whether the peer is connected and has answered recently. If not, this starts connecting.
  virtual bool reachable(const PeerId& peer) = 0;
  // One attempt. Blocks until the reply, the deadline, or the loss of the connection. Requests run
  // concurrently and in no particular order. A call runs its handler at most once, but after
  // kUnknown it may run late, even after the caller's retry.
  virtual Reply call(const PeerId& peer, Service service, std::string payload, Time deadline) = 0;
  // A request for a service without a handler ends with kNotSent. An empty handler removes the
  // service, and blocks until its running handlers have returned.
  virtual void serve(Service service, Handler handler) = 0;
  // `lost` runs when a connection ends or its peer stops answering while it is in use. It must not
  // block, and is called only while the service has a handler.
  virtual void on_lost(Service service, std::function<void(const PeerId&)> lost) = 0;
};

}  // namespace etcfs::peer
