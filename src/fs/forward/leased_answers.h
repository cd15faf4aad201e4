// LeasedAnswers: the attribute leases that this node has from the nodes that serve its families
// (docs/architecture/forwarding.md). They answer the requests that follow within one system call.
// No member blocks.
#pragma once

#include <algorithm>
#include <vector>

#include "fs/forward/messages.h"
#include "rt/rt.h"

namespace etcfs::fs::forward {

class LeasedAnswers {
 public:
  // This node may get a lock before its own lease has ended, so a grant ends all leases. That
  // includes those in a reply that is on its way.
  std::uint64_t grants() const { return grants_; }
  void note_grant() {
    grants_++;
    leases_.clear();
  }

  // `grants` and `sent` date from before the request.
  void take(const Request& request, const Reply& reply, std::uint64_t grants, Time sent) {
    if (grants != grants_ || reply.leases.empty()) return;
    const Time until = sent + reply.lease_time * 9 / 10;  // the clocks' rates may differ
    std::erase_if(leases_, [now = rt::now()](const Lease& lease) { return now >= lease.until; });
    for (const meta::AttributeLease& lease : reply.leases) {
      const bool named = reply.leases_name && lease.attributes.ino == reply.attributes.ino;
      leases_.push_back({lease, until, named ? request.ino : Ino{}, named ? request.name : ""});
    }
  }

  // The results are valid until the caller blocks.
  const meta::AttributeLease* find(Ino ino) const {
    return find_if([ino](const Lease& lease) { return lease.value.attributes.ino == ino; });
  }
  const meta::AttributeLease* find(Ino directory, std::string_view name) const {
    return find_if(
        [&](const Lease& lease) { return lease.directory == directory && lease.name == name; });
  }

 private:
  struct Lease {
    meta::AttributeLease value;
    Time until;
    Ino directory;
    std::string name;
  };

  template <class Matches>
  const meta::AttributeLease* find_if(Matches matches) const {
    const auto found = std::ranges::find_if(leases_, [&, now = rt::now()](const Lease& lease) {
      return now < lease.until && matches(lease);
    });
    return found == leases_.end() ? nullptr : &found->value;
  }

  std::vector<Lease> leases_;
  std::uint64_t grants_ = 0;
};

}  // namespace etcfs::fs::forward
