#include "meta/etcd/host_lookup.h"

#include <netdb.h>

#include <algorithm>
#include <system_error>
#include <thread>

#include "base/blocked_signals.h"
#include "input/endpoint.h"

namespace etcfs::meta::etcd {

Addresses system_resolver(const std::string& host) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  if (::getaddrinfo(host.c_str(), nullptr, &hints, &found) != 0) return {};
  Addresses addresses;
  for (const addrinfo* entry = found; entry; entry = entry->ai_next) {
    char text[NI_MAXHOST];
    if (::getnameinfo(entry->ai_addr, entry->ai_addrlen, text, sizeof text, nullptr, 0,
                      NI_NUMERICHOST) == 0)
      addresses.insert(text);
  }
  ::freeaddrinfo(found);
  return addresses;
}

void HostLookup::poll(Time now) {
  if (running_.valid()) {
    if (running_.wait_for(0s) != std::future_status::ready) return;
    collect(running_.get());
  }
  if (now < next_start_ || input::parse_ip_address(host_)) return;
  next_start_ = now + kInterval;
  start();
}

void HostLookup::collect(Addresses found) {
  if (found.empty()) {
    known_ = last_found_;
    return;
  }
  if (!known_) known_ = found;
  if (!std::ranges::includes(*known_, found)) version_++;
  known_->insert(found.begin(), found.end());
  last_found_ = std::move(found);
}

// The thread is detached, because a silent name server must not delay the end of the client.
void HostLookup::start() {
  std::packaged_task<Addresses(std::string)> task(resolver_);
  running_ = task.get_future();
  const BlockedSignals blocked;
  try {
    std::thread(std::move(task), host_).detach();
  } catch (const std::system_error&) {
    running_ = {};  // a resource limit; the next interval tries again
  }
}

}  // namespace etcfs::meta::etcd
