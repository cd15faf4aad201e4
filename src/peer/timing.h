// The channel's time limits (docs/architecture/peer-channel.md#a-fenced-sender).
#pragma once

#include <algorithm>

#include "base/units.h"

namespace etcfs::peer {

// How long a request stays valid after it was sent. A node that ends an epoch before its lease has
// expired waits for this long. It is also how long a peer may take to connect or to answer a ping.
constexpr Nanos request_lifetime(Nanos ttl) { return std::clamp<Nanos>(ttl / 3, 250ms, 1s); }

// `lease` began after `echo`, on a clock that may be 10 % faster than the receiver's.
constexpr Time valid_until(Time echo, Nanos lease) { return echo + lease / 10 * 9; }

}  // namespace etcfs::peer
