#include "fs/forward/services.h"

#include <algorithm>
#include <bit>

#include "base/log.h"
#include "base/metrics.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kAcquisitionTimeout = 500ms, kJoinTimeout = 50ms;
constexpr Nanos kTenureTimeout = 250ms;  // well within the sender's timeout
constexpr std::size_t kMaxServices = 256;

using cluster::whole_family;

}  // namespace

Services::Service* Services::find(Family family) const {
  const auto found = services_.find(family);
  return found == services_.end() ? nullptr : found->second.get();
}

bool Services::is_continuing(Family family) const {
  const Service* service = find(family);
  return service && !service->ended;
}

Nanos Services::patience(Nanos usual) const {
  return with_commits(usual, d_.candidacy.latencies().commit);
}

// --- Beginning

void Services::begin(Family family) {
  if (services_.size() < kMaxServices) begin(family, Family{});
}

void Services::begin(Family family, Family beside) {
  const bool alone = beside == Family{};
  if (const std::shared_ptr<Route> route = d_.routes.find(family)) d_.routes.drop(*route);
  d_.registrations.end(family);
  sharing_.begin_switch(family, /*to_served=*/true);
  d_.cache.forwarding().begin_service(family);
  const std::shared_ptr<Service> service(
      new Service{family, ServiceLoad(sharing_.tuning()),
                  alone ? std::make_shared<Group>() : find(beside)->group});
  services_.emplace(family, service);
  metrics::set(metrics::Gauge::kServedDirectories, services_.size());
  if (alone)
    d_.decisions.note(family, Cause::kForwardingIsFaster);
  else
    d_.decisions.note(family, Cause::kUsedTogether, fmt::format("inode {}", Ino(beside, 0).v));
  d_.lifecycle.spawn([this, service] { run(service); });
}

bool Services::begin_beside(Family family, Family served) {
  if (serves(family)) return is_continuing(family);
  if (!is_continuing(served) || services_.size() >= kMaxServices || d_.candidacy.obstacle(family) ||
      sharing_.note_shared(family).service.holds_back(rt::now()))
    return false;
  begin(family, served);
  return true;
}

bool Services::join(Family family, Family served) {
  const std::shared_ptr<Route> route = d_.routes.find(family);
  if (!route || d_.guard.node() < route->server.node || serves(family))
    return begin_beside(family, served) && await_tenure(family) != 0;
  if (!is_continuing(served)) return false;
  // The sender repeats its request there, once it has that node's offer.
  const std::shared_ptr<Service> own = services_.at(served);
  if (ask_to_join(route->server, served, family))
    own->changed.wait_until(rt::now() + kJoinTimeout, [&] { return find(served) != own.get(); });
  return false;
}

bool Services::ask_to_join(peer::PeerId server, Family family, Family served) {
  const Request request{.kind = Kind::kJoin, .ino = Ino(family, 0), .other = Ino(served, 0)};
  return send(d_.channel, server, request, kJoinTimeout).verdict == Verdict::kDone;
}

void Services::note_together(Family one, Family other) {
  Service *lower = find(std::min(one, other)), *higher = find(std::max(one, other));
  if (!lower || !higher) return;
  lower->requested = higher->requested = rt::now();
  lower->conflicted = higher->conflicted = std::max(lower->conflicted, higher->conflicted);
  if (lower->group != higher->group)
    std::exchange(higher->group, lower->group)->gains.erase(higher->family);
}

bool Services::clear_kernel(Family family) {
  if (!d_.locks.release_now(family)) return false;
  d_.kernel.invalidate_inherited(family);
  d_.kernel.wait_for_stale_names(Ino(family, 0));
  return true;
}

std::shared_ptr<void> Services::enclose(Family family) {
  if (d_.candidacy.obstacle(family)) return nullptr;
  d_.cache.forwarding().begin_service(family);
  const std::shared_ptr<void> mark(
      this, [this, family](void*) { d_.cache.forwarding().end_service(family); });
  if (has_tenure(family)) return mark;
  const cluster::LockNeed need{.family = family,
                               .modes = {LockMode::kExclusive, {}},
                               .hint = whole_family(),
                               .deadline = rt::now() + patience(kTenureTimeout)};
  return clear_kernel(family) && d_.locks.acquire({&need, 1}) ? mark : nullptr;
}

// --- A service

void Services::run(const std::shared_ptr<Service>& service) {
  offer(*service);
  if (!service->ended && !clear_kernel(service->family)) end(*service, Cause::kUnable);
  for (review(*service); !service->ended; review(*service)) {
    if (rt::now() >= service->offered + kOfferInterval && !std::exchange(service->offering, true))
      d_.lifecycle.spawn([this, service] { offer(*service); });
    if (service->tenure == 0)
      begin_tenure(*service);
    else
      service->changed.wait_until(rt::now() + sharing_.tuning().review,
                                  [&] { return service->tenure == 0; });
  }
  d_.cache.forwarding().end_service(service->family);
  if (FamilyState* fam = d_.cache.find_family(service->family)) fam->committed.reset();
  service->group->gains.erase(service->family);
  service->changed.wait([&] { return !service->offering; });
  withdraw(*service);
  services_.erase(service->family);
  service->changed.notify_all();
  metrics::set(metrics::Gauge::kServedDirectories, services_.size());
}

void Services::offer(Service& service) {
  service.offered = rt::now();
  if (d_.candidacy.is_read_only()) end(service, Cause::kUnable);
  if (!service.ended)
    for (const auto& [node, reply] :
         d_.candidacy.broadcast({.kind = Kind::kOffer, .ino = Ino(service.family, 0)})) {
      if (reply.verdict == Verdict::kRefused) end(service, Cause::kDeclined);
      if (reply.verdict == Verdict::kOtherTenure) end(service, Cause::kTakenOver);
      note_usage(service.family, node, reply.usage);
    }
  service.offering = false;
  service.changed.notify_all();
}

void Services::begin_tenure(Service& service) {
  const Family family = service.family;
  const Time deadline = rt::now() + patience(kAcquisitionTimeout);
  // A release leaves the lock usable at first.
  while (d_.cache.is_releasing(family) && rt::now() < deadline)
    service.changed.wait_until(deadline);
  const cluster::LockNeed need{.family = family, .modes = whole_family(), .deadline = deadline};
  if (rt::now() >= deadline || !d_.locks.acquire({&need, 1})) return end(service, Cause::kSlow);
  d_.locks.note_served(family);
  if (service.ended || d_.cache.is_releasing(family) ||
      !d_.locks.usable(family).covers(whole_family()))
    return;
  // Files that the directory creates in another family would not be served.
  FamilyState* fam = d_.cache.find_family(family);
  if (!fam || !fam->allocates_here()) return end(service, Cause::kDeclined);
  fam->committed = std::make_unique<CommittedView>(*fam->dir());
  sharing_.note_shared(family).end_switch(rt::now());
  if (service.first_tenure == Time{}) service.first_tenure = service.group->reviewed = rt::now();
  service.tenure = ++last_tenure_;
  service.changed.notify_all();
}

void Services::review(Service& service) {
  const Family family = service.family;
  const Time now = rt::now();
  if (!d_.candidacy.may_serve(family))
    return end(service, d_.candidacy.obstacle(family).value_or(Cause::kUnable));
  const cluster::SharingTuning& tuning = sharing_.tuning();
  const bool forced = tuning.mode == cluster::SharingMode::kForward;
  if (now >= (forced ? service.requested + tuning.memory
                     : service.conflicted + sharing_.policy().patience(d_.candidacy.latencies())))
    return end(service, Cause::kUnused);
  Group& group = *service.group;
  service.load.note_usage(d_.guard.node(), d_.candidacy.own_usage(family));
  if (service.first_tenure != Time{}) {
    const cluster::Latencies latencies = d_.candidacy.latencies();
    group.gains[family] = sharing_.policy().gain_of_moving(service.load.sharers(d_.guard.node()),
                                                           latencies, now - service.first_tenure);
    double gain = 0;
    for (const auto& [member, part] : group.gains) gain += part;
    const auto forgone =
        std::chrono::duration_cast<Nanos>((now - std::exchange(group.reviewed, now)) * gain);
    group.forgone = std::max(Nanos{0}, group.forgone + forgone);
    group.over = group.over || group.forgone > sharing_.policy().switch_time(latencies);
  }
  if (group.over) end(service, Cause::kMovingIsFaster);
}

void Services::end(Service& service, Cause why) {
  if (!service.ended) service.ended = why;
  service.tenure = 0;
  service.changed.notify_all();
}

void Services::end(Family family, Cause why) {
  if (Service* service = find(family)) end(*service, why);
}

// The other nodes take the backoff over. Release 0.3 computes it from a count.
void Services::withdraw(const Service& service) {
  const Cause why = *service.ended;
  cluster::FamilyHistory& history = sharing_.note_shared(service.family);
  sharing_.begin_switch(service.family, /*to_served=*/false);
  if (why == Cause::kMovingIsFaster || why == Cause::kDeclined || why == Cause::kSlow)
    sharing_.policy().back_off(history, /*for_speed=*/why == Cause::kMovingIsFaster,
                               d_.candidacy.latencies(), rt::now());
  const Nanos pause = std::max(Nanos{0}, history.service.until - rt::now());
  d_.decisions.note(service.family, why);
  ETCFS_LOG_DEBUG("stopped serving a directory", log::field("ino", Ino(service.family, 0).v),
                  log::field("cause", text_of(why)), log::field("backoff_ms", pause / 1ms));
  d_.candidacy.broadcast({.kind = Kind::kEnd,
                          .ino = Ino(service.family, 0),
                          .offset = static_cast<std::uint64_t>(pause / 1ms),
                          .failures = static_cast<std::uint32_t>(
                              std::bit_width(static_cast<std::uint64_t>(pause / 1s)))});
  d_.orphans.follow_senders(service.family);
}

void Services::stop() {
  d_.candidacy.stop();
  for (const auto& [family, service] : services_) end(*service, Cause::kUnable);
}

// --- Events

// A node that cannot forward reports no usage, so its interruptions count if nobody else gains.
void Services::note_release_begun(Family family) {
  Service* service = find(family);
  if (!service || std::exchange(service->tenure, 0) == 0) return;
  if (sharing_.tuning().mode == cluster::SharingMode::kAutomatic &&
      rt::now() >= service->requested + sharing_.tuning().window)
    service->group->forgone += 2 * d_.candidacy.latencies().commit;
  service->offered = {};  // the other node may have missed the offer
  service->changed.notify_all();
}

void Services::note_released(Family family) {
  if (Service* service = find(family)) service->changed.notify_all();
}

void Services::note_usage(Family family, const NodeName& node, const std::vector<float>& usage) {
  Service* service = find(family);
  if (const std::optional<cluster::Usage> known = service ? usage_of(usage) : std::nullopt)
    service->load.note_usage(node, *known);
}

void Services::note_access(const NodeName& node, Ino ino, bool exclusive) {
  Service* service = find(ino.family());
  if (service && service->load.note_access(node, ino, exclusive)) service->conflicted = rt::now();
}

// --- Requests

std::uint64_t Services::await_tenure(Family family) {
  const auto found = services_.find(family);
  if (found == services_.end()) return 0;
  const std::shared_ptr<Service> service = found->second;
  service->requested = rt::now();
  service->changed.wait_until(rt::now() + patience(kTenureTimeout),
                              [&] { return service->tenure != 0 || service->ended; });
  return service->tenure;
}

// rmdir ends a lock without a release.
bool Services::has_tenure(Family family, std::uint64_t tenure) const {
  const Service* service = find(family);
  return service && service->tenure == tenure && d_.candidacy.may_serve(family) &&
         d_.locks.usable(family).names == LockMode::kExclusive;
}

bool Services::has_tenure(Family family) const {
  const Service* service = find(family);
  return service && service->tenure != 0 && has_tenure(family, service->tenure);
}

}  // namespace etcfs::fs::forward
