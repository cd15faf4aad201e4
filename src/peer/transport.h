// Transport: the seam to the network between nodes. Real: peer/tls; simulated:
// sim/fakes/sim_network. Both pass tests/contract/channel_contract.
//
// A transport proves which key the other end has. Whether that key belongs to a node is for its
// user to decide.
#pragma once

#include <memory>
#include <string>
#include <string_view>

#include "base/result.h"
#include "base/units.h"

namespace etcfs::peer {

struct Contact {
  std::string address;
  std::string key;  // the fingerprint of a public key
  bool operator==(const Contact&) const = default;
};

// A byte stream in each direction. What arrives is a prefix of what was sent, however late. A link
// may outlive its transport, and its destructor closes it.
class Link {
 public:
  virtual ~Link() = default;

  virtual const std::string& peer_key() const = 0;
  // Does not block: it queues what the network does not take. receive() reports a failure.
  virtual void send(std::string_view bytes) = 0;
  virtual std::size_t queued_bytes() const = 0;
  // Blocks until bytes arrive. They stay valid until the next call. Empty: the link has ended.
  virtual std::string_view receive() = 0;
  virtual void close() = 0;  // also ends a receive(); does not block
};

// Has one key pair for its lifetime. Kill the fibers that use it before destroying it.
class Transport {
 public:
  virtual ~Transport() = default;

  // Does not block, and may be repeated after a failure.
  virtual Result<Contact> listen() = 0;
  virtual std::unique_ptr<Link> accept() = 0;  // after listen(); blocks until there is one
  virtual Result<std::unique_ptr<Link>> connect(const std::string& address, Time deadline) = 0;
};

}  // namespace etcfs::peer
