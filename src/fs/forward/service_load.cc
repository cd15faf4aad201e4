#include "fs/forward/service_load.h"

#include <utility>

namespace etcfs::fs::forward {
namespace {

constexpr std::size_t kMaxFollowedInodes = 4096;

}  // namespace

ServiceLoad::Node& ServiceLoad::node_of(const NodeName& name) {
  const auto [found, fresh] = nodes_.try_emplace(name);
  if (fresh) found->second.bit = std::uint64_t{1} << nodes_.size() % 64;
  return found->second;
}

void ServiceLoad::note_usage(const NodeName& name, const cluster::Usage& usage) {
  Node& node = node_of(name);
  node.usage = usage;
  node.reported = rt::now();
}

bool ServiceLoad::note_access(const NodeName& name, Ino ino, bool exclusive) {
  if (holders_.size() >= kMaxFollowedInodes) holders_.clear();
  Node& node = node_of(name);
  Holders& holders = holders_[ino.index()];
  const bool others = (holders.nodes & ~node.bit) != 0;
  node.accesses = std::min(node.accesses + 1, tuning_.busy_requests);
  const bool conflicts = others && (exclusive || holders.exclusive);
  node.conflicts += conflicts || (exclusive && holders.nodes == 0);
  holders = exclusive ? Holders{node.bit, true}
                      : Holders{holders.nodes | node.bit, holders.exclusive && !others};
  const Nanos elapsed = rt::now() - std::exchange(node.accessed, rt::now());
  node.seconds += in_seconds(elapsed);
  for (double* sum : {&node.conflicts, &node.seconds})
    *sum *= cluster::weight_after(tuning_, elapsed, tuning_.window);
  return conflicts;
}

std::vector<cluster::Sharer> ServiceLoad::sharers(const NodeName& server) const {
  std::vector<cluster::Sharer> out(1);
  for (const auto& [name, node] : nodes_) {
    cluster::Sharer& sharer = name == server ? out.front() : out.emplace_back();
    // A node does not report while it waits, so its report counts for as long as it covers.
    const auto covered =
        std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(node.usage.time));
    sharer.usage = node.usage.after_idling(
        tuning_, rt::now() - node.reported - std::max(covered, tuning_.window));
    // Until the table knows better, each change conflicts.
    if (node.accesses == tuning_.busy_requests && node.seconds > 0)
      sharer.conflicts = node.conflicts / node.seconds;
    else if (sharer.usage.time > 0)
      sharer.conflicts = sharer.usage.commits / sharer.usage.time;
  }
  return out;
}

}  // namespace etcfs::fs::forward
