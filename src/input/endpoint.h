// Network addresses as users write them. Nothing here resolves a name.
#pragma once

#include <cstdint>
#include <optional>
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

// CLI11 reads "[a,b]" as a list, and so would remove the brackets of "--etcd [::1]". This writes
// out the default port of such an argument.
std::vector<std::string> with_explicit_ipv6_ports(std::vector<std::string> arguments);

// PORT (on loopback), :PORT (on all IPv4 addresses) or HOST:PORT.
Result<Endpoint> parse_listen_address(std::string_view text);

struct PortRange {
  std::uint16_t first = 0, last = 0;

  std::string text() const;
};

// PORT or FIRST-LAST.
std::optional<PortRange> parse_port_range(std::string_view text);

// An IPv4 or IPv6 address that another host could connect to, so neither a wildcard nor a
// link-local one. It may have brackets. The result is canonical, and has none.
std::optional<std::string> parse_ip_address(std::string_view text);
bool is_loopback(std::string_view canonical_address);

}  // namespace etcfs::input
