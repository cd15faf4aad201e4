// The calls of Space for a device that looks full: counting the free blocks of the whole cluster,
// making all nodes commit their pending frees, and requesting one particular arena.
//
// The requests use the give/ and gave/ keys (space_share.cc), so a crash leaves nothing to repair.
#include <algorithm>
#include <string>
#include <vector>

#include "block/space_impl.h"
#include "meta/paged_range.h"

namespace etcfs::block {
namespace {

constexpr Nanos kReplyTimeout = 10s;  // for a node that neither replies nor gets fenced
constexpr Nanos kLocalFreesTimeout = 2s;
constexpr Nanos kPollInterval = 10ms;

// Queues a request and waits for the replies of `nodes`. The caller holds ask_mu and withdraws it.
Result<void> request(Space::Impl& s, std::uint64_t what, const std::map<NodeName, Epoch>& nodes) {
  ETCFS_TRY(const Revision want, s.queue.submit(what));
  const auto replied = [&](const auto& node) {
    return !s.queue.reply_due(node.first, node.second, want, s.queue.replies());
  };
  const Time until = rt::now() + kReplyTimeout;
  while (!std::all_of(nodes.begin(), nodes.end(), replied) && rt::now() < until) {
    ETCFS_CHECK(s.session.usable());
    s.queue.wait_for_change(rt::now() + kPollInterval);
  }
  return {};
}

}  // namespace

Result<void> Space::commit_pending_frees() {
  Impl& s = *impl_;
  const std::uint64_t call = ++s.calls;
  const Locked lock(s.ask_mu);
  if (s.frees_committed_up_to >= call) return {};  // by a round that began after this call
  const std::uint64_t covered = s.calls;
  auto others = s.members ? s.members() : std::map<NodeName, Epoch>();
  others.erase(s.guard.node());
  if (!others.empty()) {
    const Result<void> replied = request(s, Impl::kWantFrees, others);
    s.queue.withdraw();
    ETCFS_CHECK(replied);
  }
  const Time until = rt::now() + kLocalFreesTimeout;
  while (s.frees_pending() && rt::now() < until) {
    ETCFS_CHECK(s.session.usable());
    if (s.hurry) s.hurry();
    rt::sleep_for(kPollInterval);
  }
  ETCFS_CHECK(s.stream.sync());
  s.frees_committed_up_to = covered;
  return {};
}

Result<void> Space::request_arenas(std::span<const DeviceRange> ranges) {
  Impl& s = *impl_;
  ETCFS_CHECK(take_over(ranges));  // also refreshes the records
  std::set<ArenaNo> arenas;
  s.geometry.for_each_part(ranges, [&](ArenaNo n, DeviceRange) { arenas.insert(n); });
  const Locked lock(s.ask_mu);
  for (const ArenaNo n : arenas) {
    if (n.v >= s.directory.records().size() || s.directory.damaged().contains(n)) continue;
    const meta::Arena arena = s.directory.record(n).summary;
    if (s.allocator.find(n) != nullptr || arena.owner.empty() || s.directory.awaits_fencing(arena))
      continue;
    const Result<void> replied =
        request(s, Impl::kWantArena | n.v, {{arena.owner, arena.owner_epoch}});
    const Result<bool> taken = replied ? take_over(ranges) : Result<bool>(replied.error());
    s.queue.withdraw();
    if (!taken) return taken.error();
  }
  return {};
}

void Space::set_members(std::function<std::map<NodeName, Epoch>()> members) {
  impl_->members = std::move(members);
}

Space::PendingFree::PendingFree(Space& space) : space_(space) { ++space_.impl_->deletions; }
Space::PendingFree::~PendingFree() { --space_.impl_->deletions; }

}  // namespace etcfs::block
