#include "sim/checks/space_check.h"

#include <algorithm>

namespace etcfs::sim {

std::uint64_t enospc_allowance(std::uint64_t device_blocks) {
  return 4 + std::min<std::uint64_t>(device_blocks / 8, 512);
}

void SpaceCheck::called(const Op& op) {
  if (op.kind != OpKind::kWrite && op.kind != OpKind::kFallocate && !op.set.size) return;
  // Each of them may also rewrite the block at the old end of the file.
  pending_[op.number] = {.node = op.node, .blocks = blocks_of(op.size) + 1};
  sample();
}

void SpaceCheck::sample() {
  if (pending_.empty()) return;
  std::uint64_t demand = 0;
  for (const auto& [number, request] : pending_) demand += request.blocks;
  if (demand <= available_()) return;
  for (auto& [number, request] : pending_) request.was_short = true;
}

std::optional<std::string> SpaceCheck::returned(const Op& op, const Outcome& outcome) {
  if (pending_.contains(op.number)) sample();
  const auto request = pending_.extract(op.number);
  if (outcome.error != Reason::kNoSpace || (request && request.mapped().was_short))
    return std::nullopt;
  return "ENOSPC with " + std::to_string(available_()) + " blocks available: " + to_string(op);
}

void SpaceCheck::drop_node(unsigned node) {
  std::erase_if(pending_, [&](const auto& entry) { return entry.second.node == node; });
}

}  // namespace etcfs::sim
