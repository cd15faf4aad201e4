#include "fs/forward/services.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "fs/file/buffer/write_receipts.h"
#include "fs/lifecycle/fanout.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kOfferTimeout = 50ms, kAcquisitionTimeout = 500ms;
constexpr Nanos kTenureTimeout = 250ms;  // well within the sender's timeout
constexpr Nanos kReviewInterval = 25ms;  // for a burst of this node's own
constexpr std::size_t kConcurrentOffers = 32;

using cluster::whole_family;

}  // namespace

bool Services::may_forward(Family family) const {
  return d_.options.forwarding != Forwarding::kOff && !stopping_ && !d_.stream.fenced() &&
         d_.channel.enabled() && !d_.opens.discarded().has_file_of(family);
}

bool Services::may_serve(Family family) const {
  return may_forward(family) && family != kRenameFamily &&
         WriteReceipts::limit(d_.stream.limits().txn_ops) > 0 && d_.membership.healthy();
}

// A large file that no other node has wanted since it was opened. A service would take its lock.
bool Services::has_private_file(Family family) const {
  return std::ranges::any_of(d_.opens.in_family(family), [this](Ino ino) {
    const OpenInfo& open = *d_.opens.info(ino);
    const InodeRef file = d_.cache.find_file(ino);
    return file && file->size() > kMaxTransferBytes && open.user_handles > 0 && !open.published;
  });
}

std::vector<peer::PeerId> Services::reachable_peers() const {
  std::vector<peer::PeerId> peers;
  for (const auto& [node, epoch] : d_.membership.members())
    if (node != d_.guard.node() && d_.channel.reachable({node, epoch}))
      peers.push_back({node, epoch});
  return peers;
}

// --- Events

bool Services::note_handoff(Family family) {
  if (services_.contains(family) || !may_serve(family)) return false;
  Usage& usage = d_.activity.usage(family);
  const std::size_t waiters = d_.locks.waiting_peers(family);
  if (++usage.handoffs == 2 || waiters > 1) (void)reachable_peers();  // connects before the offer
  const bool pauses =
      !d_.locks.awaited(family) && !d_.activity.is_running(family) && !d_.hints.is_steady(family);
  const bool promising = d_.policy.should_offer(usage, pauses, rt::now()) ||
                         d_.policy.should_try(usage, pauses ? waiters : 0, rt::now());
  if (d_.routes.find(family) || !promising || d_.opens.is_open(Ino(family, 0)) ||
      has_private_file(family) || reachable_peers().empty() || d_.options.read_only())
    return false;
  starting_.insert(family);
  return true;
}

void Services::note_release_begun(Family family) {
  const auto found = services_.find(family);
  if (found == services_.end() || std::exchange(found->second->tenure, 0) == 0) return;
  found->second->load.interruptions++;
  found->second->offered = {};  // the other node may have missed the offer
  found->second->changed.notify_all();
}

// A handle of the directory could let the kernel cache a listing again.
void Services::note_released(Family family, const LockRelease& release) {
  if (const auto found = services_.find(family); found != services_.end())
    return found->second->changed.notify_all();
  if (starting_.erase(family) == 0 || !release.keep.none() || !may_serve(family) ||
      d_.routes.find(family) || d_.opens.is_open(Ino(family, 0)))
    return;
  d_.cache.forwarding().begin_service(family);
  const std::shared_ptr<Service> service(new Service{family});
  services_.emplace(family, service);
  metrics::set(metrics::Gauge::kServedDirectories, services_.size());
  d_.lifecycle.spawn([this, service] { run(service); });
}

// --- A service

void Services::run(const std::shared_ptr<Service>& service) {
  const auto continues = [&] { return service->review == Review::kContinue; };
  offer(*service);
  d_.kernel.wait_for_stale_names(Ino(service->family, 0));
  for (review(*service); continues(); review(*service)) {
    if (rt::now() >= service->offered + kOfferInterval && !std::exchange(service->offering, true))
      d_.lifecycle.spawn([this, service] { offer(*service); });
    if (service->tenure == 0)
      begin_tenure(*service);
    else
      service->changed.wait_until(
          std::min(service->load.window + kPolicyWindow, rt::now() + kReviewInterval),
          [&] { return service->tenure == 0; });
  }
  d_.cache.forwarding().end_service(service->family);
  service->changed.wait([&] { return !service->offering; });
  withdraw(*service);
  services_.erase(service->family);
  metrics::set(metrics::Gauge::kServedDirectories, services_.size());
}

std::vector<Verdict> Services::broadcast(const Request& request) {
  const std::vector<peer::PeerId> peers = reachable_peers();
  std::vector<Verdict> verdicts(peers.size());
  fan_out(d_.lifecycle.fibers(), peers.size(), kConcurrentOffers, [&](std::size_t i) {
    verdicts[i] = send(d_.channel, peers[i], request, kOfferTimeout).verdict;
  });
  return verdicts;
}

void Services::offer(Service& service) {
  service.offered = rt::now();
  const std::vector<Verdict> verdicts =
      broadcast({.kind = Kind::kOffer, .ino = Ino(service.family, 0)});
  if (std::ranges::count(verdicts, Verdict::kRefused) > 0) end(service, Review::kFailed);
  if (std::ranges::count(verdicts, Verdict::kOtherTenure) > 0) end(service, Review::kUnneeded);
  service.offering = false;
  service.changed.notify_all();
}

void Services::begin_tenure(Service& service) {
  const Family family = service.family;
  const Time deadline = rt::now() + kAcquisitionTimeout;
  // A release leaves the lock usable at first.
  while (d_.cache.is_releasing(family) && rt::now() < deadline)
    service.changed.wait_until(deadline);
  const cluster::LockNeed need{.family = family, .modes = whole_family(), .deadline = deadline};
  if (rt::now() >= deadline || !d_.locks.acquire({&need, 1})) return end(service, Review::kFailed);
  d_.locks.note_served(family);
  if (service.review != Review::kContinue) return;
  if (d_.cache.is_releasing(family) || !d_.locks.usable(family).covers(whole_family())) {
    service.load.interruptions++;
    return;
  }
  // Files that the directory creates in another family would not be served.
  const FamilyState* fam = d_.cache.find_family(family);
  if (!fam || !fam->allocates_here()) return end(service, Review::kFailed);
  service.tenure = ++last_tenure_;
  service.changed.notify_all();
}

void Services::review(Service& service) {
  if (!may_serve(service.family)) return end(service, Review::kUnneeded);
  const Time now = rt::now();
  const Review review = d_.policy.review(service.load, d_.activity.usage(service.family),
                                         d_.membership.members().size(), now);
  if (review != Review::kContinue) return end(service, review);
  if (now < service.load.window + kPolicyWindow) return;
  service.load = {.window = now};
  // This reads the mount table, so it is asked once per window.
  if (d_.options.read_only()) end(service, Review::kUnneeded);
}

void Services::end(Service& service, Review why) {
  if (service.review == Review::kContinue) service.review = why;
  service.tenure = 0;
  service.changed.notify_all();
}

void Services::fail(Family family) {
  if (const auto found = services_.find(family); found != services_.end())
    end(*found->second, Review::kFailed);
}

void Services::withdraw(const Service& service) {
  const Nanos lasted = rt::now() - service.began;
  Usage& usage = d_.activity.usage(service.family);
  usage.ended = rt::now();
  usage.failures = Policy::failures_after(usage.failures, service.review, lasted);
  ETCFS_LOG_DEBUG("stopped serving a directory", log::field("ino", Ino(service.family, 0).v),
                  log::field("ms", lasted / 1ms), log::field("failures", usage.failures),
                  log::field("interruptions", service.load.interruptions));
  broadcast({.kind = Kind::kEnd, .ino = Ino(service.family, 0), .failures = usage.failures});
  d_.orphans.follow_senders(service.family);
}

void Services::stop() {
  stopping_ = true;
  for (const auto& [family, service] : services_) end(*service, Review::kUnneeded);
}

// --- Requests

std::uint64_t Services::await_tenure(Family family, bool change) {
  const auto found = services_.find(family);
  if (found == services_.end()) return 0;
  const std::shared_ptr<Service> service = found->second;
  service->load.requests++;
  service->load.changes += change;
  service->changed.wait_until(rt::now() + kTenureTimeout, [&] {
    return service->tenure != 0 || service->review != Review::kContinue;
  });
  return service->tenure;
}

// rmdir ends a lock without a release.
bool Services::has_tenure(Family family, std::uint64_t tenure) const {
  const auto found = services_.find(family);
  return found != services_.end() && found->second->tenure == tenure && may_serve(family) &&
         d_.locks.usable(family).names == LockMode::kExclusive;
}

bool Services::has_tenure(Family family) const {
  const auto found = services_.find(family);
  return found != services_.end() && found->second->tenure != 0 &&
         has_tenure(family, found->second->tenure);
}

Verdict Services::on_offer(const peer::PeerId& server, Family family) {
  const Usage& usage = d_.activity.usage(family);
  const bool in_use = rt::now() < usage.used + kPolicyWindow;
  if (!d_.policy.accepts(usage, rt::now()) || has_private_file(family) ||
      (in_use && !may_forward(family)))
    return Verdict::kRefused;
  // The request for the whole family would wait for this node, and all others behind it.
  if (!d_.membership.healthy() && d_.cache.find_family(family)) return Verdict::kRefused;
  if (d_.routes.avoids(server)) return in_use ? Verdict::kRefused : Verdict::kDone;
  if (const auto own = services_.find(family); own != services_.end()) {
    if (own->second->review == Review::kContinue && d_.guard.node() < server.node)
      return Verdict::kOtherTenure;
    end(*own->second, Review::kUnneeded);
  }
  if (!may_forward(family)) return Verdict::kDone;
  const bool known = d_.routes.find(family) != nullptr;
  d_.routes.note_offer(family, server);
  // Each node in the queue would delay the first tenure by a turn.
  if (!known) d_.locks.dismiss_waiters(family);
  return Verdict::kDone;
}

void Services::on_end(const peer::PeerId& server, const Request& request) {
  const Family family = request.ino.family();
  const std::shared_ptr<Route> route = d_.routes.find(family);
  if (services_.contains(family) || (route && route->server != server)) return;
  if (route) d_.routes.drop(*route);
  d_.registrations.end(family);
  Usage& usage = d_.activity.usage(family);
  usage.ended = rt::now();
  usage.failures = request.failures;
}

}  // namespace etcfs::fs::forward
