// SlowPeers: the peers whose replies take so long that a user of the channel is better off with
// etcd alone (docs/architecture/peer-channel.md#slow-peers). It reads no clock and does not block.
#pragma once

#include <algorithm>
#include <map>

#include "peer/channel.h"

namespace etcfs::peer {

class SlowPeers {
 public:
  // A request has ended, with a reply or without. Returns avoids().
  bool note_request(const PeerId& peer, Time began, Time now) {
    History& h = peers_[peer.node];
    const Time due = began + kAllowance;
    if (now <= due) {
      h.excess -= std::min(h.excess, due - now);
    } else {  // one stall counts once, however many requests it has delayed
      h.excess += now - std::max(due, h.counted_until);
      h.counted_until = now;
    }
    if (h.excess >= kMaxExcess && now >= h.avoided_until) {
      const bool again = now < h.avoided_until + 2 * h.pause;
      h.pause = again ? std::min(2 * h.pause, kLongestPause) : kFirstPause;
      h.avoided_until = now + h.pause;
    }
    if (now >= h.avoided_until) return false;
    h.excess = {};
    return true;
  }
  bool avoids(const PeerId& peer, Time now) const {
    const auto found = peers_.find(peer.node);
    return found != peers_.end() && now < found->second.avoided_until;
  }

 private:
  // A request may take as long as the turn of a busy lock holder.
  static constexpr Nanos kAllowance = 100ms, kMaxExcess = 3 * kAllowance;
  static constexpr Nanos kFirstPause = 2s, kLongestPause = 64s;

  struct History {
    Nanos excess{}, pause{};
    Time counted_until = Time::min(), avoided_until = Time::min();
  };
  std::map<NodeName, History> peers_;
};

}  // namespace etcfs::peer
