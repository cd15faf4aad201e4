#include "fuse/scheduling/fair_share.h"

namespace etcfs::fuse {
namespace {

constexpr int kRequestsPerTurn = 4;

}  // namespace

void FairShare::wait_for_turn(std::uint64_t file) {
  rt::Condition turn;
  queues_[file].push_back(&turn);
  if (!std::exchange(dealing_, true)) fibers_.spawn([this] { deal(); });
  turn.wait();
}

// Before each round, the previous one runs and the session reads what has arrived.
void FairShare::deal() {
  while (!queues_.empty()) {
    rt::yield_to_all();
    for (auto& [file, queue] : queues_)
      for (int n = 0; n < kRequestsPerTurn && !queue.empty(); ++n, queue.pop_front())
        queue.front()->notify_one();
    std::erase_if(queues_, [](const auto& item) { return item.second.empty(); });
  }
  dealing_ = false;
}

}  // namespace etcfs::fuse
