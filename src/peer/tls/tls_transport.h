// The real Transport: TLS 1.3 over TCP, served from the runtime's event loop.
#pragma once

#include <cstdint>
#include <memory>
#include <set>
#include <string>

#include "input/endpoint.h"
#include "peer/transport.h"

namespace etcfs::peer {

inline constexpr input::PortRange kDefaultPorts{24400, 24463};
// Connections that have not proven a key yet. One more replaces the oldest.
inline constexpr std::size_t kHandshakesAtMost = 32;

struct TlsOptions {
  std::string address;  // an IP address; empty: the one that is connected to one of `etcd_ports`
  std::set<std::uint16_t> etcd_ports;
  std::set<std::string> etcd_hosts;
  input::PortRange ports = kDefaultPorts;
  Nanos handshake_timeout = 2s;  // of incoming connections
};

std::unique_ptr<Transport> make_tls_transport(TlsOptions options);

}  // namespace etcfs::peer
