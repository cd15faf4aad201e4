// Network addresses as users write them. Nothing here resolves a name.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace etcfs::input {

struct Endpoint {
  std::string host;  // an IPv6 address has no brackets here
  std::uint16_t port = 0;
  bool tls = false;  // written with https://

  std::string authority() const;  // host:port or [host]:port
};

// [http[s]://]HOST[:PORT][/]; the default port is etcd's.
Result<Endpoint> parse_endpoint(std::string_view text);

// Splits a list of endpoints at commas and white space, and checks each.
Result<std::vector<std::string>> parse_endpoints(std::string_view list);

// PORT (on loopback), :PORT (on all IPv4 addresses) or HOST:PORT.
Result<Endpoint> parse_listen_address(std::string_view text);

}  // namespace etcfs::input
