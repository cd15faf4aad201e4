#include "block/space/space_requester.h"

#include <algorithm>
#include <mutex>

#include "base/log.h"

namespace etcfs::block {
namespace {

constexpr Nanos kPeerTimeout = 10s;  // for a node that neither replies nor gets fenced
constexpr Nanos kBackgroundTimeout = 500ms;
constexpr Nanos kPendingFreeTimeout = 3s;
constexpr Nanos kLocalWriterTimeout = 2s;
constexpr Nanos kReplyPollInterval = 10ms;
constexpr Nanos kClaimPollInterval = 20ms;
constexpr Revision kNoRequest{INT64_MAX};  // no reply covers it

}  // namespace

Result<void> SpaceRequester::try_reserve(std::uint64_t blocks) {
  return allocator_.try_reserve(blocks) ? Result<void>() : Reason::kNoSpace;
}

Result<void> SpaceRequester::reserve(std::uint64_t blocks, From from) {
  awaited_ += blocks;
  const struct Awaiting {
    std::uint64_t& total;
    std::uint64_t blocks;
    ~Awaiting() { total -= blocks; }
  } awaiting{awaited_, blocks};
  const std::uint64_t call = ++calls_;
  while (search_failed_through_ < call) {
    const auto locked = ownership_.lock();
    ETCFS_CHECK(session_.usable());
    if (geometry_.wrong_device()) return Reason::kWrongDevice;
    if (!allocator_.has_spare(blocks) && queue_.may_claim()) allocator_.reopen_all();
    if (try_reserve(blocks)) return {};
    const std::uint64_t covered = calls_;
    ETCFS_TRY(const bool claimed, ownership_.claim_any());
    if (!claimed) search_failed_through_ = covered;
  }
  if (from == From::kUnownedArenas) return try_reserve(blocks);

  const std::lock_guard requesting(request_mutex_);
  if (allocator_.has_spare(blocks) || request_failed_through_ >= call) return try_reserve(blocks);
  const std::uint64_t covered = calls_;
  bool submitted = false;
  const Result<bool> enough = collect(blocks, submitted);
  if (submitted) queue_.withdraw();
  ETCFS_LOG_DEBUG("asked for space", log::field("blocks", blocks),
                  log::field("got", enough && *enough),
                  log::field("free", allocator_.free_blocks()),
                  log::field("reserved", allocator_.reserved_blocks()));
  ETCFS_CHECK(enough);
  if (!*enough) request_failed_through_ = covered;
  return try_reserve(blocks);
}

// Requests and claims arenas until `blocks` are spare. Returns false if the cluster lacks them.
Result<bool> SpaceRequester::collect(std::uint64_t blocks, bool& submitted) {
  Revision request = kNoRequest;
  Time deadline = rt::now() + kPeerTimeout;
  while (true) {
    ETCFS_TRY(const Progress progress, await_progress(blocks, request, deadline));
    if (progress == Progress::kClaimedSome) {
      request = kNoRequest;
      deadline = rt::now() + kPeerTimeout;
    } else if (progress == Progress::kMustRequest) {
      submitted = true;
      ETCFS_TRY(request, queue_.submit(allocator_.shortfall(blocks)));
    } else {
      return progress == Progress::kEnough;
    }
  }
}

Result<SpaceRequester::Progress> SpaceRequester::await_progress(std::uint64_t blocks,
                                                                Revision request, Time deadline) {
  const Time start = rt::now();
  while (true) {
    ETCFS_CHECK(session_.usable());
    if (geometry_.wrong_device()) return Reason::kWrongDevice;
    if (allocator_.has_spare(blocks)) return Progress::kEnough;
    if (queue_.may_claim()) {
      // A reply counts only if the summaries, with the arenas released for it, are read after it.
      const RequestQueue::Replies replies = queue_.replies();  // NOLINT(performance-*)
      const auto locked = ownership_.lock();
      allocator_.reopen_all();
      if (allocator_.has_spare(blocks)) return Progress::kEnough;
      ETCFS_TRY(const bool claimed, ownership_.refresh_and_claim_any());
      if (claimed) return Progress::kClaimedSome;
      if (!queue_.may_claim()) continue;
      const bool frees_pending = allocator_.pending_blocks() > 0 || inbox_.merges_pending();
      if (!owners_replied(request, replies)) {
        if (request == kNoRequest) return Progress::kMustRequest;
      } else if (!frees_pending || rt::now() >= start + kPendingFreeTimeout) {
        return Progress::kExhausted;
      }
    } else if (request == kNoRequest) {
      return Progress::kMustRequest;
    }
    if (rt::now() >= deadline) return Progress::kExhausted;
    wakeup_.signal();
    ETCFS_CHECK(session_.stream().sync());
    if (allocator_.has_spare(blocks)) return Progress::kEnough;
    queue_.wait_for_change(std::min<Time>(deadline, rt::now() + kClaimPollInterval));
  }
}

bool SpaceRequester::owners_replied(Revision request, const RequestQueue::Replies& replies) const {
  return std::ranges::none_of(directory_.owners(), [&](const auto& item) {
    return queue_.reply_due(item.first.first, item.first.second, request, replies);
  });
}

// The caller holds request_mutex_ and withdraws the request.
Result<void> SpaceRequester::submit_and_wait(std::uint64_t amount, const Members& nodes,
                                             Nanos timeout) {
  ETCFS_TRY(const Revision request, queue_.submit(amount));
  const auto due = [&](const auto& node) {
    return queue_.reply_due(node.first, node.second, request, queue_.replies());
  };
  const Time deadline = rt::now() + timeout;
  while (std::any_of(nodes.begin(), nodes.end(), due) && rt::now() < deadline) {
    ETCFS_CHECK(session_.usable());
    queue_.wait_for_change(rt::now() + kReplyPollInterval);
  }
  return {};
}

Result<void> SpaceRequester::commit_pending_frees() {
  const std::uint64_t call = ++calls_;
  const std::lock_guard requesting(request_mutex_);
  if (frees_committed_through_ >= call) return {};
  const std::uint64_t covered = calls_;
  Members others = members_ ? members_() : Members();
  others.erase(session_.node());
  const Time overdue = rt::now() + kLocalWriterTimeout;
  ETCFS_CHECK(await_frees(others));
  // A node may have forwarded a deletion to one that had replied. A timeout is not repeated.
  if (!others.empty() && rt::now() < overdue) ETCFS_CHECK(await_frees(others));
  frees_committed_through_ = covered;
  return {};
}

Result<void> SpaceRequester::await_frees(const Members& others) {
  if (!others.empty()) {
    const Result<void> replied = submit_and_wait(SpaceRequest::kCommitFrees, others, kPeerTimeout);
    queue_.withdraw();
    ETCFS_CHECK(replied);
  }
  const Time deadline = rt::now() + kLocalWriterTimeout;
  while (writer_.will_free() && rt::now() < deadline) {
    ETCFS_CHECK(session_.usable());
    writer_.request_writeback();
    rt::sleep_for(kReplyPollInterval);
  }
  return session_.stream().sync();
}

Result<void> SpaceRequester::request_arenas(std::span<const DeviceRange> ranges, Urgency urgency) {
  const Nanos timeout = urgency == Urgency::kBackground ? kBackgroundTimeout : kPeerTimeout;
  ETCFS_CHECK(ownership_.take_over(ranges));  // also refreshes the summaries
  const std::lock_guard requesting(request_mutex_);
  for (const ArenaNo n : geometry_.arenas_of(ranges)) {
    if (!geometry_.exists(n) || directory_.damaged().contains(n) || allocator_.find(n)) continue;
    const DeviceRange span = geometry_.span(n);
    if (ownership_.claimable(n)) ETCFS_CHECK(ownership_.take_over({&span, 1}));  // released since
    const meta::Arena& summary = directory_.record(n).summary;
    if (summary.owner.empty() || allocator_.find(n) || directory_.awaits_fencing(summary)) continue;
    const Members owner{{summary.owner, summary.owner_epoch}};
    const Result<void> replied = submit_and_wait(SpaceRequest::kArenaFlag | n.v, owner, timeout);
    const Result<bool> taken =
        replied ? ownership_.take_over({&span, 1}) : Result<bool>(replied.error());
    queue_.withdraw();
    ETCFS_CHECK(taken);
  }
  return {};
}

}  // namespace etcfs::block
