#include "fs/forward/candidacy.h"

#include <algorithm>

#include "fs/file/buffer/write_receipts.h"
#include "fs/lifecycle/fanout.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kBroadcastTimeout = 50ms;
constexpr std::size_t kConcurrentMessages = 32;

}  // namespace

bool Candidacy::may_forward(Family family) const {
  return d_.locks.sharing().tuning().mode != cluster::SharingMode::kMove && !stopping_ &&
         !d_.stream.fenced() && d_.channel.enabled() && !d_.opens.discarded().has_file_of(family);
}

bool Candidacy::may_serve(Family family) const {
  return may_forward(family) && family != kRenameFamily &&
         WriteReceipts::limit(d_.stream.limits().txn_ops) > 0 && d_.membership.healthy();
}

bool Candidacy::has_private_file(Family family) const {
  return std::ranges::any_of(d_.opens.in_family(family), [this](Ino ino) {
    const OpenInfo& open = *d_.opens.info(ino);
    const InodeRef file = d_.cache.find_file(ino);
    return file && file->size() > kMaxTransferBytes && open.user_handles > 0 && !open.published;
  });
}

std::optional<Cause> Candidacy::obstacle(Family family) const {
  if (d_.opens.discarded().has_file_of(family)) return Cause::kDiscardedChanges;
  if (!may_serve(family)) return Cause::kUnable;
  if (d_.opens.may_cache_listing(Ino(family, 0))) return Cause::kOpenDirectory;
  if (has_private_file(family)) return Cause::kPrivateFile;
  if (reachable_peers().empty()) return Cause::kUnreachable;
  return std::nullopt;
}

cluster::Usage Candidacy::own_usage(Family family) const {
  cluster::Sharing& sharing = d_.locks.sharing();
  return sharing.note_shared(family).usage_at(sharing.tuning(), d_.locks.longest_wait(family),
                                              rt::now());
}

// A node that has committed nothing yet assumes that a commit takes two round trips.
cluster::Latencies Candidacy::latencies() const {
  return {d_.stream.latency() > Nanos{0} ? d_.stream.latency() : 2 * round_trip_, round_trip_};
}

std::vector<peer::PeerId> Candidacy::reachable_peers() const {
  std::vector<peer::PeerId> peers;
  for (const auto& [node, epoch] : d_.membership.members())
    if (node != d_.guard.node() && d_.channel.reachable({node, epoch}))
      peers.push_back({node, epoch});
  return peers;
}

std::vector<Candidacy::Answer> Candidacy::broadcast(const Request& request) {
  const std::vector<peer::PeerId> peers = reachable_peers();
  std::vector<Answer> answers(peers.size());
  Nanos fastest = Nanos::max();
  fan_out(d_.lifecycle.fibers(), peers.size(), kConcurrentMessages, [&](std::size_t i) {
    const Time begin = rt::now();
    answers[i] = {peers[i].node, send(d_.channel, peers[i], request, kBroadcastTimeout)};
    if (answers[i].reply.verdict == Verdict::kDone) fastest = std::min(fastest, rt::now() - begin);
  });
  // This node may have been busy meanwhile, so only a shorter time counts at once.
  if (fastest != Nanos::max())
    round_trip_ =
        round_trip_ == Nanos{0} ? fastest : std::min(fastest, (7 * round_trip_ + fastest) / 8);
  return answers;
}

}  // namespace etcfs::fs::forward
