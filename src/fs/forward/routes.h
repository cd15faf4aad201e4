// Routes: which node serves a family, as far as this node has been told. A wrong route costs one
// request. No member blocks.
#pragma once

#include <array>
#include <deque>
#include <map>
#include <memory>

#include "base/ids.h"
#include "cluster/lock_modes.h"
#include "fs/types.h"
#include "peer/channel.h"
#include "peer/slow_peers.h"
#include "rt/rt.h"

namespace etcfs::fs::forward {

// A serving node repeats its offer at this interval.
inline constexpr Nanos kOfferInterval = 1s;

// What this node has acquired of a family lately.
class Grants {
 public:
  std::uint64_t count() const { return count_; }
  void add(cluster::FileModes files) { latest_[count_++ % latest_.size()] = std::move(files); }
  // Whether a grant after the first `since` may have covered the file or directory.
  bool include(Ino ino, std::uint64_t since) const {
    if (count_ - since > latest_.size()) return true;
    for (; since < count_; ++since)
      if (latest_[since % latest_.size()].at(ino.index()) != meta::LockMode::kNone) return true;
    return false;
  }

 private:
  std::array<cluster::FileModes, 32> latest_;
  std::uint64_t count_ = 0;
};

struct Route {
  Family family;
  peer::PeerId server;
  std::uint64_t tenure = 0;  // the last one that a reply has named
  Time offered{};
  bool dropped = false;
  Grants grants{};
  Family home{};  // the latest other family whose file a lookup has found here
};

class Routes {
 public:
  explicit Routes(bool keeps_slow) : keeps_slow_(keeps_slow) {}  // true if forwarding is forced

  // Null if there is none.
  std::shared_ptr<Route> find(Family family) const {
    if (routes_.empty()) return nullptr;
    const auto found = routes_.find(family);
    return found == routes_.end() || has_expired(*found->second) ? nullptr : found->second;
  }
  // Of two nodes that offer at the same time, the one with the lower name serves.
  void note_offer(Family family, const peer::PeerId& server) {
    constexpr Nanos kSameTime = 100ms;
    std::erase_if(
        routes_, [](const auto& item) { return item.second->dropped = has_expired(*item.second); });
    if (const std::shared_ptr<Route> known = find(family); known && known->server != server) {
      if (known->server.node < server.node && rt::now() < known->offered + kSameTime) return;
      drop(*known);
    }
    std::shared_ptr<Route>& route = routes_[family];
    if (!route) route = std::make_shared<Route>(Route{family, server});
    route->offered = rt::now();
  }
  void note_grant(Family family, cluster::FileModes files) {
    if (const auto found = routes_.find(family); found != routes_.end())
      found->second->grants.add(std::move(files));
  }
  bool avoids(const peer::PeerId& server) const { return slow_.avoids(server, rt::now()); }
  // The inodes of other families that the latest lookups have found. A change of such a name names
  // the family at once, which saves a round trip. Ino{} if there is none.
  void note_found(Place place, Ino ino) {
    constexpr std::size_t kRemembered = 16;
    found_.push_front({place.parent, std::string(place.name), ino});
    if (found_.size() > kRemembered) found_.pop_back();
  }
  Ino take_found(Place place) {
    const auto is_there = [&](const Found& found) {
      return found.directory == place.parent && found.name == place.name;
    };
    const auto latest = std::ranges::find_if(found_, is_there);
    const Ino ino = latest == found_.end() ? Ino{} : latest->ino;
    std::erase_if(found_, is_there);
    return ino;
  }
  // For these two, the caller keeps the route alive. `commit` is this node's own latency of one.
  void note_request(Route& route, Time began, Nanos commit) {
    constexpr Nanos kLongestCommits = 200ms;
    began += std::min(4 * commit, kLongestCommits);
    if (!keeps_slow_ && slow_.note_request(route.server, began, rt::now())) drop(route);
  }
  void drop(Route& route) {
    if (!std::exchange(route.dropped, true)) routes_.erase(route.family);
  }

 private:
  struct Found {
    Ino directory;
    std::string name;
    Ino ino;
  };
  static bool has_expired(const Route& route) {
    return rt::now() >= route.offered + 3 * kOfferInterval;
  }

  const bool keeps_slow_;
  peer::SlowPeers slow_;
  std::deque<Found> found_;
  std::map<Family, std::shared_ptr<Route>> routes_;
};

}  // namespace etcfs::fs::forward
