// The parts of a thread's identity that a FUSE request does not carry.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

namespace etcfs::fs {

struct IdRange {
  std::uint32_t first = 0;
  std::uint32_t count = 0;
  friend bool operator==(const IdRange&, const IdRange&) = default;
};

// The ids of the daemon's user namespace that another user namespace maps.
struct UserNamespace {
  std::vector<IdRange> uids, gids;
};

struct Credentials {
  std::vector<std::uint32_t> groups;            // supplementary
  std::uint64_t capabilities = 0;               // effective; bit N is capability N
  std::optional<UserNamespace> user_namespace;  // absent: the daemon's own
};

}  // namespace etcfs::fs
