#include "input/endpoint.h"

#include <arpa/inet.h>

#include <algorithm>
#include <cctype>
#include <charconv>
#include <optional>

#include "base/text.h"
#include "input/values.h"

namespace etcfs::input {
namespace {

constexpr std::size_t kMaxHostBytes = 255;

struct Parts {
  std::string_view host, port;
  bool tls = false;
};

bool is_number(std::string_view text) {
  return !text.empty() && text.find_first_not_of("0123456789") == std::string_view::npos;
}

bool is_host(std::string_view host, std::string_view punctuation) {
  return !host.empty() && host.size() <= kMaxHostBytes &&
         std::all_of(host.begin(), host.end(), [&](char c) {
           return std::isalnum(static_cast<unsigned char>(c)) != 0 ||
                  punctuation.find(c) != std::string_view::npos;
         });
}

std::optional<Parts> split_address(std::string_view text, std::string_view default_port) {
  text = trimmed(text);
  const std::string scheme = lower_case(text.substr(0, 8));
  const bool tls = scheme == "https://";
  if (tls || scheme.starts_with("http://")) text.remove_prefix(text.find('/') + 2);
  while (text.ends_with('/')) text.remove_suffix(1);
  const std::size_t colon = text.ends_with(']') ? std::string_view::npos : text.rfind(':');
  Parts parts{text.substr(0, colon),
              colon == std::string_view::npos ? default_port : text.substr(colon + 1), tls};
  const bool ipv6 = parts.host.starts_with('[') && parts.host.ends_with(']');
  if (ipv6) parts.host = parts.host.substr(1, parts.host.size() - 2);
  if (!is_host(parts.host, ipv6 ? ":%.-_" : ".-_") || !is_number(parts.port)) return std::nullopt;
  return parts;
}

std::uint16_t port_number(std::string_view text) {  // 0 if it is none
  std::uint16_t port = 0;
  if (is_number(text)) std::from_chars(text.data(), text.data() + text.size(), port);
  return port;
}

Result<Endpoint> with_valid_port(const Parts& parts, std::string_view text) {
  const std::uint16_t port = port_number(parts.port);
  if (port == 0) return invalid("the port of " + in_quotes(text) + " is not between 1 and 65535");
  return Endpoint{std::string(parts.host), port, parts.tls};
}

Result<Endpoint> parse_in_list(std::string_view text, std::string_view list) {
  if (const auto parts = split_address(text, "2379")) return with_valid_port(*parts, text);
  return invalid(escape_controls(list.substr(0, kMaxHostBytes)) +
                 " is not a list of etcd endpoints: --etcd takes HOST:PORT[,HOST:PORT...]");
}

bool ends_with_ipv6_address(std::string_view text) {
  if (!text.ends_with(']')) return false;
  text.remove_prefix(text.rfind('[') + 1);
  in6_addr bytes{};
  const std::string address(text.substr(0, text.find_first_of("%]")));
  return ::inet_pton(AF_INET6, address.c_str(), &bytes) == 1;
}

}  // namespace

std::string Endpoint::authority() const {
  const bool ipv6 = host.find(':') != std::string::npos;
  return (ipv6 ? '[' + host + ']' : host) + ':' + std::to_string(port);
}

Result<Endpoint> parse_endpoint(std::string_view text) { return parse_in_list(text, text); }

Result<std::vector<std::string>> parse_endpoints(std::string_view list) {
  std::string separated(list);
  std::replace_if(
      separated.begin(), separated.end(), [](unsigned char c) { return std::isspace(c) != 0; },
      ',');
  std::vector<std::string> items = split_list(separated);
  if (items.empty()) return invalid("the list of etcd endpoints is empty");
  for (const std::string& item : items) {
    ETCFS_CHECK(parse_in_list(item, list));
    if (is_number(item))
      return invalid("etcd endpoint " + in_quotes(item) + " has no host: write HOST:PORT");
  }
  return items;
}

std::vector<std::string> with_explicit_ipv6_ports(std::vector<std::string> arguments) {
  constexpr std::string_view kJoined = "--etcd=";
  bool in_list = false;
  for (std::string& word : arguments) {
    const bool joined = word.starts_with(kJoined);
    const bool is_value =
        (in_list || joined) &&
        parse_endpoints(std::string_view(word).substr(joined ? kJoined.size() : 0));
    if (is_value && ends_with_ipv6_address(word)) word += ":2379";
    in_list = word == "--etcd" || (is_value && (joined || !word.starts_with('-')));
  }
  return arguments;
}

Result<Endpoint> parse_listen_address(std::string_view text) {
  std::string address(trimmed(text));
  if (is_number(address)) address = "127.0.0.1:" + address;
  if (address.starts_with(':') || address.starts_with("*:"))
    address = "0.0.0.0" + address.substr(address.find(':'));
  const auto parts = split_address(address, "");
  if (!parts || parts->tls)
    return invalid(in_quotes(text) + " is not PORT, :PORT, HOST:PORT or [ADDRESS]:PORT");
  return with_valid_port(*parts, text);
}

std::string PortRange::text() const {
  return std::to_string(first) + (first == last ? "" : '-' + std::to_string(last));
}

std::optional<PortRange> parse_port_range(std::string_view text) {
  const std::size_t dash = text.find('-');
  const PortRange range{
      port_number(trimmed(text.substr(0, dash))),
      port_number(trimmed(dash == std::string_view::npos ? text : text.substr(dash + 1)))};
  if (range.first == 0 || range.first > range.last) return std::nullopt;
  return range;
}

std::optional<std::string> parse_ip_address(std::string_view text) {
  text = trimmed(text);
  if (text.starts_with('[') && text.ends_with(']')) text = text.substr(1, text.size() - 2);
  const int family = text.find(':') == std::string_view::npos ? AF_INET : AF_INET6;
  in6_addr bytes{};
  if (!is_host(text, ".:") || ::inet_pton(family, std::string(text).c_str(), &bytes) != 1 ||
      IN6_IS_ADDR_UNSPECIFIED(&bytes) ||
      (family == AF_INET6 && (IN6_IS_ADDR_LINKLOCAL(&bytes) || IN6_IS_ADDR_V4MAPPED(&bytes))))
    return std::nullopt;
  // No node can connect to a multicast or broadcast address, although one could listen there.
  if (bytes.s6_addr[0] >= (family == AF_INET ? 224 : 255) || text == "127.255.255.255")
    return std::nullopt;
  char canonical[INET6_ADDRSTRLEN] = {};
  ::inet_ntop(family, &bytes, canonical, sizeof canonical);
  return canonical;
}

bool is_loopback(std::string_view canonical_address) {
  return canonical_address.starts_with("127.") || canonical_address == "::1";
}

}  // namespace etcfs::input
