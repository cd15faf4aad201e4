// Notices when the addresses of a host name change, without blocking the caller.
#pragma once

#include <functional>
#include <future>
#include <optional>
#include <set>
#include <string>

#include "rt/rt.h"

namespace etcfs::meta::etcd {

using Addresses = std::set<std::string>;
// May block. Returns no address if the lookup fails.
using Resolver = std::function<Addresses(const std::string& host)>;

Addresses system_resolver(const std::string& host);

class HostLookup {
 public:
  static constexpr Nanos kInterval = 1s;  // well below the TTL

  HostLookup(std::string host, Resolver resolver)
      : host_(std::move(host)), resolver_(std::move(resolver)) {}

  // Collects the result of the last lookup, and starts the next one on a thread if it is due.
  void poll(Time now);
  // Grows when a lookup after the first finds a new address.
  unsigned version() const { return version_; }

 private:
  void collect(Addresses found);
  void start();

  std::string host_;
  Resolver resolver_;
  std::future<Addresses> running_;
  Time next_start_{};
  Addresses last_found_;
  // A name may return its addresses in turn, so these accumulate until a lookup fails.
  std::optional<Addresses> known_;
  unsigned version_ = 0;
};

}  // namespace etcfs::meta::etcd
