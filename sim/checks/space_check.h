// SpaceCheck: accepts ENOSPC only if space was short at some moment during the operation.
// ModelFs does not count blocks, so it leaves this decision to SpaceCheck.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "sim/op.h"

namespace etcfs::sim {

// The number of blocks that may be free when a node reports ENOSPC: the reserve for overwrites,
// and the partial blocks at the ends of a request.
std::uint64_t enospc_allowance(std::uint64_t device_blocks);

class SpaceCheck {
 public:
  // `available` counts the free blocks beyond the allowance that are neither promised to a write
  // nor in an arena of a dead or unreachable node.
  explicit SpaceCheck(std::function<std::uint64_t()> available)
      : available_(std::move(available)) {}

  void called(const Op& op);
  void sample();  // call whenever the available space may have shrunk
  // Describes the violation if the outcome is an unjustified ENOSPC.
  std::optional<std::string> returned(const Op& op, const Outcome& outcome);
  void drop_node(unsigned node);  // the node's operations will never return

 private:
  struct Request {
    unsigned node = 0;
    std::uint64_t blocks = 0;
    bool was_short = false;
  };
  std::function<std::uint64_t()> available_;
  std::map<std::uint64_t, Request> pending_;  // by operation number
};

}  // namespace etcfs::sim
