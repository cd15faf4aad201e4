#include "fs/forward/orphan_poll.h"

#include <algorithm>

#include "fs/lifecycle/fanout.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kPollDelay = 25ms;  // collects the orphans of several operations
constexpr Nanos kPollTimeout = 200ms, kFirstPollPause = 10ms, kLastPollPause = 1s;
// A writer that waits for the space may itself hold up a sender's answer.
constexpr Nanos kExpectFreeFor = 3s;
constexpr std::size_t kOrphansPerQuestion = 512, kConcurrentQuestions = 32;

}  // namespace

void OrphanPoll::add(const FamilyState& fam, Ino orphan) {
  const auto [found, fresh] = next_.try_emplace(fam.family);
  if (fresh) d_.lifecycle.spawn([this, family = fam.family] { run(family); });
  Batch& batch = found->second;
  batch.orphans.insert(orphan);
  for (const auto& [node, sender] : fam.peers.senders()) batch.senders.insert({node, sender.epoch});
  if (!batch.pending) batch.pending = std::make_shared<block::Space::PendingFree>(d_.space);
}

// If this node stops first, the others find the orphans when its epoch ends.
void OrphanPoll::run(Family family) {
  while (!next_.at(family).orphans.empty() && d_.lifecycle.sleep_for(kPollDelay)) {
    Batch batch = std::exchange(next_.at(family), {});
    if (!settle(family, batch)) break;
    for (const Ino orphan : batch.orphans) d_.reaper.enqueue_unused(orphan);
  }
  next_.erase(family);
}

// Leaves the unused orphans in the batch.
Result<void> OrphanPoll::settle(Family family, Batch& batch) {
  // A sender that closes a file after its answer must find the orphan key.
  ETCFS_CHECK(d_.stream.sync());
  const Time begin = rt::now();
  for (Nanos pause = kFirstPollPause;; pause = std::min(2 * pause, kLastPollPause)) {
    const std::vector<peer::PeerId> senders(batch.senders.begin(), batch.senders.end());
    fan_out(d_.lifecycle.fibers(), senders.size(), kConcurrentQuestions, [&](std::size_t i) {
      const peer::PeerId& sender = senders[i];
      if (!d_.membership.is_current(sender.node, sender.epoch) || ask(sender, family, batch))
        batch.senders.erase(sender);
    });
    if (!batch.senders.empty()) {
      ETCFS_TRY(const OpenReferences::Senders stored, d_.open_refs.refresh_senders(family));
      for (const Ino file : stored.open) batch.orphans.erase(file);
      std::erase_if(batch.senders, [&](const peer::PeerId& sender) {
        return !stored.registered.contains(sender.node);
      });
    }
    if (batch.senders.empty() && d_.registrations.await_expected(family)) return {};
    if (rt::now() >= begin + kExpectFreeFor) {
      batch.pending.reset();
      next_.at(family).pending.reset();
    }
    if (!d_.lifecycle.sleep_for(pause)) return Reason::kShutdown;
  }
}

bool OrphanPoll::ask(const peer::PeerId& sender, Family family, Batch& batch) {
  const std::vector<Ino> orphans(batch.orphans.begin(), batch.orphans.end());
  for (auto next = orphans.begin(); next != orphans.end();) {
    const auto end = next + std::min<std::ptrdiff_t>(orphans.end() - next, kOrphansPerQuestion);
    const Request question{.kind = Kind::kUses, .ino = Ino(family, 0), .files = {next, end}};
    const Reply reply = send(d_.channel, sender, question, kPollTimeout);
    if (reply.verdict != Verdict::kDone) return false;
    for (const Ino used : reply.files) batch.orphans.erase(used);
    next = end;
  }
  return true;
}

void OrphanPoll::follow_senders(Family family) {
  const auto has_senders = [this, family] {
    const FamilyState* fam = d_.cache.find_family(family);
    return fam && !fam->peers.senders().empty() && !d_.cache.forwarding().is_served(family);
  };
  if (!has_senders() || d_.lifecycle.stopping() || !followed_.insert(family).second) return;
  d_.lifecycle.spawn([this, family, has_senders] {
    for (Nanos pause = kPollDelay; d_.lifecycle.sleep_for(pause) && has_senders();
         pause = std::min(2 * pause, kLastPollPause))
      if (!d_.open_refs.refresh_senders(family)) break;
    followed_.erase(family);
  });
}

}  // namespace etcfs::fs::forward
