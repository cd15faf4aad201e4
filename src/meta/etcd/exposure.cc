#include "meta/etcd/exposure.h"

#include <fmt/format.h>

#include <algorithm>
#include <fstream>
#include <set>
#include <sstream>

#include "meta/etcd/endpoint.h"
#include "meta/etcd/host_lookup.h"

namespace etcfs::meta {
namespace etcd {
namespace {

// A connection to the wildcard address goes to this host.
bool names_this_host(const input::Endpoint& server) {
  return std::ranges::all_of(system_resolver(server.host), [](const std::string& address) {
    return input::is_loopback(address) || address == "0.0.0.0" || address == "::";
  });
}

bool listens_on_all_addresses(std::uint16_t port) {
  constexpr std::string_view kListening = "0A";
  const std::string suffix = fmt::format(":{:04X}", port);
  for (const char* path : {"/proc/net/tcp", "/proc/net/tcp6"}) {
    std::ifstream table(path);
    for (std::string line; std::getline(table, line);) {
      std::string slot, local, remote, state;
      std::istringstream(line) >> slot >> local >> remote >> state;
      if (state == kListening && local.ends_with(suffix) &&
          local.find_first_not_of('0') == local.size() - suffix.size())
        return true;
    }
  }
  return false;
}

void limit_call(grpc::ClientContext& context, Nanos limit) {
  context.set_deadline(
      gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), gpr_time_from_nanos(limit.count(), GPR_TIMESPAN)));
}

// etcd checks the rights for both branches, and a transaction without compares never fails.
bool accepts_change(const input::Endpoint& server, const std::string& ca_file,
                    const std::string& key, Nanos limit) {
  const auto anonymous = Credentials::load({.ca_file = server.tls ? ca_file : ""});
  if (!anonymous) return false;
  pb::TxnRequest request;
  to_proto(Txn{.failure = {DeleteOp{key}}}, &request);
  pb::TxnResponse reply;
  grpc::ClientContext context;
  limit_call(context, limit);
  const EndpointPtr endpoint = make_endpoint(server.authority(), server, *anonymous, kLongConnect);
  return endpoint->kv->Txn(&context, request, &reply).ok();
}

// An etcd that wants a login for this list has no open endpoint. A loopback address in it means
// nothing on another host.
std::vector<input::Endpoint> advertised_beside(const std::vector<input::Endpoint>& servers,
                                               const Credentials& credentials, Nanos limit) {
  std::vector<input::Endpoint> advertised;
  for (const input::Endpoint& server : servers) {
    pb::MemberListResponse reply;
    grpc::ClientContext context;
    limit_call(context, limit);
    const EndpointPtr endpoint =
        make_endpoint(server.authority(), server, credentials, kLongConnect);
    if (!endpoint->cluster->MemberList(&context, {}, &reply).ok()) continue;
    for (const pb::Member& member : reply.members())
      for (const std::string& url : member.clienturls())
        if (const auto found = input::parse_endpoint(url); found && !names_this_host(*found))
          advertised.push_back(*found);
    break;
  }
  return advertised;
}

}  // namespace
}  // namespace etcd

std::string find_open_endpoint(const EtcdOptions& options, const std::string& key, Nanos limit) {
  const auto credentials = etcd::Credentials::load(
      {.ca_file = options.ca_file, .cert_file = options.cert_file, .key_file = options.key_file});
  if (!credentials) return {};
  std::vector<input::Endpoint> given;
  for (const std::string& text : options.endpoints)
    if (const auto server = input::parse_endpoint(text))
      given.push_back({server->host, server->port, server->tls || credentials->has_tls_files()});
  std::vector<input::Endpoint> servers = etcd::advertised_beside(given, *credentials, limit);
  servers.insert(servers.end(), given.begin(), given.end());
  std::set<std::string> tried;
  for (const input::Endpoint& server : servers) {
    const bool local = etcd::names_this_host(server);
    if (local && !etcd::listens_on_all_addresses(server.port)) continue;
    if (tried.insert(server.authority()).second &&
        etcd::accepts_change(server, options.ca_file, key, limit))
      return local ? fmt::format("0.0.0.0:{}", server.port) : server.authority();
  }
  return {};
}

}  // namespace etcfs::meta
