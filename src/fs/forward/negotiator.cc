#include "fs/forward/negotiator.h"

#include <algorithm>

namespace etcfs::fs::forward {

void Negotiator::on_handoff(Family family, std::size_t waiters) {
  if (is_taken(family) || family == kRenameFamily || d_.lifecycle.closed()) return;
  if (!connected_ && d_.candidacy.may_serve(family))  // or the first question would find nobody
    connected_ = !d_.candidacy.reachable_peers().empty();
  cluster::FamilyHistory& history = sharing_.note_shared(family);
  note_moving(family);
  if (!sharing_.policy().should_ask(history, waiters, d_.membership.members().size(), rt::now()) ||
      !considered_.insert(family).second)
    return;
  d_.lifecycle.spawn([this, family] {
    consider(family);
    considered_.erase(family);
  });
}

// A node of release 0.3 does not know the question, and declines the offer by its own rules.
void Negotiator::consider(Family family) {
  if (const std::optional<Cause> obstacle = d_.candidacy.obstacle(family))
    return d_.decisions.note(family, *obstacle);
  sharing_.note_shared(family).asked = rt::now();
  std::vector<cluster::Sharer> nodes{{d_.candidacy.own_usage(family)}};
  NodeName declined;
  for (const auto& [node, reply] :
       d_.candidacy.broadcast({.kind = Kind::kAsk, .ino = Ino(family, 0)})) {
    const std::optional<cluster::Usage> usage = usage_of(reply.usage);
    if (usage) nodes.push_back({*usage});
    if (usage && reply.verdict == Verdict::kRefused) declined = node;
  }
  if (is_taken(family) || d_.lifecycle.closed() ||
      sharing_.note_shared(family).service.holds_back(rt::now()))
    return;
  if (!declined.empty()) return d_.decisions.note(family, Cause::kDeclined, declined);
  std::optional<Cause> obstacle = d_.candidacy.obstacle(family);
  const Nanos age = sharing_.policy().age_of_contention(sharing_.note_shared(family), rt::now());
  if (!obstacle && !sharing_.policy().should_serve(nodes, d_.candidacy.latencies(), age))
    obstacle = Cause::kMovingIsFaster;
  if (obstacle) return d_.decisions.note(family, *obstacle);
  // A directory that is used together with another one needs the same serving node.
  const Family partner = sharing_.note_shared(family).partner_at(rt::now());
  if (const std::shared_ptr<Route> route = d_.routes.find(partner))
    return (void)d_.services.ask_to_join(route->server, family, partner);
  if (d_.services.serves(partner)) return (void)d_.services.begin_beside(family, partner);
  d_.services.begin(family);
  if (partner != Family{}) d_.services.begin_beside(partner, family);
}

// The node may have missed the end of a service.
void Negotiator::note_moving(Family family) {
  if (sharing_.note_shared(family).served) sharing_.begin_switch(family, /*to_served=*/false);
}

bool Negotiator::declines(const peer::PeerId& server, Family family) const {
  const cluster::FamilyHistory* history = sharing_.find(family);
  const bool in_use = d_.locks.awaited(family) ||
                      (history && history->streak.idle_time(rt::now()) < sharing_.tuning().recent);
  if (in_use && (!d_.candidacy.may_forward(family) || d_.routes.avoids(server))) return true;
  // The request for the whole family would wait for an unhealthy node, and all others behind it.
  return d_.candidacy.has_private_file(family) ||
         (!d_.membership.healthy() && d_.cache.find_family(family));
}

Reply Negotiator::on_ask(const peer::PeerId& asker, Family family) {
  if (!is_taken(family)) note_moving(family);
  return {.verdict = declines(asker, family) ? Verdict::kRefused : Verdict::kDone,
          .usage = to_message(d_.candidacy.own_usage(family))};
}

Reply Negotiator::on_offer(const peer::PeerId& server, Family family) {
  Reply reply = on_ask(server, family);
  if (reply.verdict != Verdict::kDone || d_.routes.avoids(server)) return reply;
  if (d_.services.is_continuing(family) && d_.guard.node() < server.node)
    return {.verdict = Verdict::kOtherTenure};
  d_.services.end(family, Cause::kTakenOver);
  if (!d_.candidacy.may_forward(family)) return reply;
  const bool known = d_.routes.find(family) != nullptr;
  d_.routes.note_offer(family, server);
  if (known) return reply;
  sharing_.begin_switch(family, /*to_served=*/true);
  reply.usage = to_message(d_.candidacy.own_usage(family));
  d_.locks.reroute_waiters(
      family);  // each node in the queue would delay the first tenure by a turn
  return reply;
}

Reply Negotiator::on_join(const Request& request) {
  const bool begun = d_.services.begin_beside(request.ino.family(), request.other.family());
  return {.verdict = begun ? Verdict::kDone : Verdict::kRefused};
}

void Negotiator::on_end(const peer::PeerId& server, const Request& request) {
  const Family family = request.ino.family();
  const std::shared_ptr<Route> route = d_.routes.find(family);
  if (d_.services.serves(family) || (route && route->server != server)) return;
  if (route) d_.routes.drop(*route);
  d_.registrations.end(family);
  const cluster::SharingTuning& tuning = sharing_.tuning();
  const auto milliseconds = static_cast<std::int64_t>(
      std::min<std::uint64_t>(request.offset, tuning.longest_backoff / 1ms));
  const Nanos pause = request.version > 0
                          ? 1ms * milliseconds
                          : tuning.first_backoff * ((1 << std::min(request.failures, 7U)) / 2);
  cluster::FamilyHistory& history = sharing_.note_shared(family);
  if (pause > Nanos{0}) history.service = {rt::now() + pause, pause};
  note_moving(family);
}

}  // namespace etcfs::fs::forward
