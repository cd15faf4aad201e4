// Giving up: what another node asks for, what lies idle beyond the budget, everything at the end.
// The change of the record is a step of the commit stream, after all that it must be ordered behind
// (I3); until it has committed no taking is sent for that family (Entry::stream_pending).
#include <algorithm>

#include "base/log.h"
#include "cluster/lock_service_impl.h"
#include "meta/commit_batch.h"

namespace etcfs::cluster {

namespace {
constexpr Nanos kLook = 100us;    // requests may have come while this thread was busy
constexpr Nanos kBusyGap = 10ms;  // served within: not released for the budget's sake
constexpr std::size_t kReleaseWorkers = 8;
}  // namespace

LockModes LockService::Impl::keep_now(FamilyLock& e) {
  return max_keep(e.held(), requests.of(e.family()), holders, e.requesting());
}

// Called at every change that may make us give way. Does not block; also outside fibers.
void LockService::Impl::check_asked(Family family) {
  FamilyLock* e = table.find(family);
  if (!e || lifecycle.ended()) return;
  e->notify();
  // What a predecessor had not published must be in memory again before its files may go; the audit
  // asks once more.
  if (lifecycle.restoring()) return;
  if (e->held().none() || keep_now(*e) == e->held()) return;
  if (!e->revocation().is(RevocationState::kNone)) return;
  e->revocation().enter(RevocationState::kPending);
  lifecycle.spawn([this, pin = LockTable::Pin(table, family)] { give_up(*pin); });
}

void LockService::Impl::give_up(FamilyLock& e) {
  bool looked = false;
  while (!lifecycle.ended()) {
    const LockModes keep = keep_now(e);
    if (keep == e.held()) break;
    if (!e.can_begin(RecordState::kReleasing)) {
      e.changed().wait();
      continue;
    }
    const Demand demand = demand_on(e.held(), requests.of(e.family()), holders);
    const Time at = e.turn().end(options, demand, history.interrupted_loads(e.family()));
    if (rt::now() < at) {
      e.changed().wait_until(at);
      looked = false;
      continue;
    }
    if (!std::exchange(looked, true) && e.turn().has_served() && demand.directory_writers_only) {
      rt::sleep_for(kLook);
      continue;
    }
    looked = false;
    const bool was_loading = e.turn().loading();
    const auto step = release(e, choose_keep(e, demand.modes, keep));
    history.note_handoff(e.family(), was_loading, rt::now());
    if (step) (void)stream.wait_committed(*step);  // somebody waits: no gathering
  }
  e.revocation().enter(RevocationState::kNone);
  e.changed().notify_all();
}

// What others will ask for next may go along; the client knows. `most`: what they leave us now.
LockModes LockService::Impl::choose_keep(FamilyLock& e, const LockModes& asked,
                                         const LockModes& most) {
  const bool spread = e.spread().observe(asked.files, rt::now());
  if (!client) return most;
  return intersect(client->choose_keep(e.family(), e.held(), most, asked, spread), most);
}

std::optional<StepNo> LockService::Impl::release(FamilyLock& e, const LockModes& keep) {
  const FamilyLock::Change change(e, RecordState::kReleasing);
  (void)stream.wait_room();
  if (lifecycle.fenced() || e.held().none()) return std::nullopt;
  std::vector<meta::Mutation> mutations;
  if (client) mutations = client->prepare_release(e.family(), keep);
  if (lifecycle.fenced() || e.held().none())
    return std::nullopt;  // none: abandoned by an rmdir meanwhile
  e.close(keep);
  const meta::CommitStream::Limits& limits = stream.limits();
  // Room for the record, the grants, ours and others', and our want.
  const std::size_t rest = 8 + e.records().grants().size() + 3 * kMaxGrantsPerRelease;
  const std::size_t most_ops = limits.txn_ops - std::min(rest, limits.txn_ops / 2),
                    most_bytes = limits.txn_bytes / 2;
  meta::Step step;
  std::size_t bytes = 0;
  for (meta::Mutation& m : mutations) {
    const std::size_t cost = meta::CommitBatch::cost(m);
    if (step.mutations.size() >= most_ops || (bytes > 0 && bytes + cost > most_bytes)) {
      (void)stream.append(std::move(step));
      step = {};
      bytes = 0;
    }
    bytes += cost;
    step.mutations.push_back(std::move(m));
  }
  const LockModes before = e.held();
  writer.replace(step, e, keep);
  pass_on(step, e, before, keep);
  ++counters.releases;
  table.release(e, keep);
  const StepNo number = stream.append(std::move(step));
  if (client) client->on_released(e.family(), keep);
  return number;
}

// With the release goes what saves others and ourselves a commit: the grants to those whose turn it
// is, each valid only while its want stands unchanged (whoever deletes a want of its own can count
// on no grant for it afterwards); and our own want, where somebody waits here for what is given up.
void LockService::Impl::pass_on(meta::Step& step, FamilyLock& e, const LockModes& before,
                                const LockModes& keep) {
  for (const auto& [id, want, modes] : plan_grants(before, keep, requests.of(e.family()), holders))
    store.stage_grant(step, e.family(), id, want, modes);
  if (e.requesting() || e.acquisition().is(AcquisitionState::kNone)) return;
  const LockModes wish = e.waiters().needed_beyond(keep);
  if (!wish.none()) store.stage_request(step, e.family(), writer.issue_request(e, wish));
}

void LockService::Impl::queue_release(FamilyLock& e) {
  if (e.eviction().is(EvictionState::kQueued) || lifecycle.ended() || !lifecycle.started()) return;
  e.eviction().enter(EvictionState::kQueued);
  release_queue.push_back(e.family());
  if (release_workers >= kReleaseWorkers) return;
  ++release_workers;
  lifecycle.spawn([this] { release_worker(); });
}

void LockService::Impl::release_worker() {
  while (!release_queue.empty() && !lifecycle.ended()) {
    const Family family = release_queue.front();
    release_queue.pop_front();
    release_one(family);
  }
  --release_workers;
}

void LockService::Impl::release_one(Family family) {
  FamilyLock* e = table.find(family);
  ETCFS_ASSERT(e && e->eviction().is(EvictionState::kQueued));
  e->eviction().enter(EvictionState::kNone);
  const bool busy = e->pinned() || e->turn().reserved() ||
                    rt::now() - e->turn().last_served() < kBusyGap || (lifecycle.restoring());
  if (e->held().none() || (busy && !releasing_all)) return table.remove_if_unused(*e);
  const LockTable::Pin pin(table, family);
  e->changed().wait([&] { return e->can_begin(RecordState::kReleasing) || lifecycle.ended(); });
  if (!lifecycle.ended()) (void)release(*e, {});
}

void LockService::Impl::enforce_budget() {
  if (table.held_count() <= options.held_budget || !release_queue.empty()) return;
  std::size_t surplus = table.held_count() - options.held_budget + options.held_budget / 32;
  for (FamilyLock* e : table.least_recently_used(2 * surplus)) {
    if (e->pinned() || e->eviction().is(EvictionState::kQueued)) continue;
    queue_release(*e);
    if (--surplus == 0) break;
  }
}

void LockService::Impl::release_all() {
  releasing_all = true;
  while (!lifecycle.ended() && table.held_count() > 0) {
    for (FamilyLock* e : LockTable::by_family(table.least_recently_used(table.held_count())))
      queue_release(*e);
    lifecycle.changed().wait_until(rt::now() + 100ms,
                                   [&] { return lifecycle.ended() || table.held_count() == 0; });
  }
  releasing_all = false;
  if (!lifecycle.fenced()) (void)stream.sync();
}

}  // namespace etcfs::cluster
