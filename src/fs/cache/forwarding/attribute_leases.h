// AttributeLeases: the inodes whose attributes other nodes may use without asking this one, and
// until when (docs/architecture/forwarding.md). A directory's lease also covers its entries. No
// local change begins, and no lock leaves, before a lease has ended. No member blocks.
#pragma once

#include <algorithm>
#include <map>

#include "base/ids.h"
#include "rt/rt.h"

namespace etcfs::fs {

class AttributeLeases {
 public:
  static constexpr Nanos kLongest = 5ms;

  void add(Ino ino, const NodeName& holder, Time until) {
    const Time now = rt::now();
    if (now >= swept_ + kLongest) sweep(now);
    Lease& lease = leases_[ino];
    if (holder != lease.holder) lease.others_until = std::max(lease.others_until, lease.until);
    lease.holder = holder;
    lease.until = std::max(lease.until, until);
  }
  bool may_add(Ino ino) const {
    const auto found = leases_.find(ino);
    return found == leases_.end() || rt::now() >= found->second.closed_until;
  }

  // For a local change. Returns the end of the inode's leases, and keeps new ones back for a
  // moment.
  Time close(Ino ino) {
    const auto found = leases_.empty() ? leases_.end() : leases_.find(ino);
    if (found == leases_.end()) return {};
    Lease& lease = found->second;
    if (rt::now() < lease.until) lease.closed_until = lease.until + kLongest;
    return lease.until;
  }
  // A node drops its own leases when it gets the lock.
  Time end_for_others(Ino ino, const NodeName& node) const {
    const auto found = leases_.find(ino);
    if (found == leases_.end()) return {};
    return found->second.holder == node ? found->second.others_until : found->second.until;
  }
  Time end_in(Family family) const {
    Time end{};
    for (auto it = leases_.lower_bound(Ino(family, 0));
         it != leases_.end() && it->first.family() == family; ++it)
      end = std::max(end, it->second.until);
    return end;
  }

 private:
  struct Lease {
    NodeName holder;  // of the latest one
    Time until{}, others_until{}, closed_until{};
  };
  void sweep(Time now) {
    swept_ = now;
    std::erase_if(leases_, [now](const auto& item) {
      return now >= std::max(item.second.until, item.second.closed_until);
    });
  }

  std::map<Ino, Lease> leases_;
  Time swept_{};
};

}  // namespace etcfs::fs
