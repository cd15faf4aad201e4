// Giving up: what another node asks for, what lies idle beyond the budget, everything at the end.
// The change of the record is a step of the commit stream, after all that it must be ordered behind
// (I3); until it has committed no taking is sent for that family (Entry::stream_pending).
#include <algorithm>

#include "base/log.h"
#include "cluster/lock_service_impl.h"
#include "meta/commit_batch.h"

namespace etcfs::cluster {

namespace {
// No operation served for so long: the holder is idle. One that has done many without a pause may
// have lost the processor for a moment.
constexpr Nanos kIdleGap = 1ms, kBurstGap = 6ms;
constexpr std::uint32_t kBurst = 32;
constexpr Nanos kLook = 100us;    // requests may have come while this thread was busy
constexpr Nanos kBusyGap = 10ms;  // served within: not released for the budget's sake
constexpr std::size_t kReleaseWorkers = 8;
constexpr std::size_t kMostGrants = 8;
constexpr Nanos kSpreadFor = 3s;        // asks of different files within …
constexpr unsigned kSpread = 3;         // … so many of them: the rest will be asked for, too
constexpr unsigned kMostDoublings = 6;  // of maximum_hold
}  // namespace

LockModes LockService::Impl::keep_now(const Entry& e) {
  const auto asked = wants.find(e.family);
  if (asked == wants.end()) return e.held;
  std::optional<Revision> own;
  if (e.work && e.work->want_meant) own = own_arrival(e.family);
  return keep_for_all(e.held, asked->second, me, own, is_live);
}

// Another node has had it from us twice within a few seconds.
bool LockService::Impl::had_twice(Family family) const {
  const auto given = given_up.find(family);
  return given != given_up.end() && given->second.before != Time{} &&
         given->second.last - given->second.before <= kContendedFor &&
         rt::now() - given->second.last <= kContendedFor;
}

// Called at every change that may make us give way. Does not block; also outside fibers.
void LockService::Impl::check_asked(Family family) {
  Entry* e = find(family);
  if (!e || dead()) return;
  if (e->work) e->work->wake.notify_all();
  // What a predecessor had not published must be in memory again before its files may go; the audit
  // asks once more.
  if (options.generation != 0 && !restored) return;
  if (e->held.none() || keep_now(*e) == e->held) return;
  auto held = std::make_shared<Ref>(*this, family);
  if (held->work().releasing) return;
  held->work().releasing = true;
  group->spawn([this, held = std::move(held)]() mutable {
    const auto ref = std::move(held);
    give_up(*ref);
  });
}

// When an asked holder has had its minimum: counted from the first operation served, at least twice
// what taking cost; an idle holder at once; what an acquire() of several families has got so far,
// and what has not been used yet by those it was taken for, a little longer, never beyond
// maximum_hold. Between those who create in one directory each hand-over costs some 20 ms in which
// nobody does: they take longer turns.
Time LockService::Impl::due(const Entry& e) const {
  const bool changers = only_changers_wait(e);
  const auto at_least = [&](Nanos n) {
    return std::min(std::max<Nanos>(n, 2 * e.cost), options.maximum_hold);
  };
  const Time most = e.granted_at + options.maximum_hold;
  if (e.loading > 0) {  // it has to begin anew if it is broken off: so it gets longer each time
    const auto given = given_up.find(e.family);
    const unsigned times = given == given_up.end() ? 0 : given->second.loads_broken_off;
    return e.granted_at + options.maximum_hold * (1 << std::min(times, kMostDoublings));
  }
  if (e.reserved > 0) return most;
  if (e.expected) return std::min(most, e.expect_since + at_least(options.minimum_hold));
  if (e.first_served == Time{}) return e.granted_at;
  return std::min(
      e.first_served + at_least(changers ? options.changers_hold : options.minimum_hold),
      e.last_served + (changers && e.served >= kBurst ? kBurstGap : kIdleGap));
}

void LockService::Impl::give_up(Ref& ref) {
  Entry& e = ref.entry();
  Work& w = ref.work();
  bool looked = false;
  while (!dead()) {
    const LockModes keep = keep_now(e);
    if (keep == e.held) break;
    if (w.slot) {
      w.wake.wait();
      continue;
    }
    if (const Time at = due(e); rt::now() < at) {
      w.wake.wait_until(at);
      looked = false;
      continue;
    }
    if (!std::exchange(looked, true) && e.served > 0 && only_changers_wait(e)) {
      rt::sleep_for(kLook);
      continue;
    }
    looked = false;
    const bool was_loading = e.loading > 0;
    const auto step = release(e, w, choose_keep(e, keep));
    Given& given = given_up[e.family];
    given.before = std::exchange(given.last, rt::now());
    if (was_loading) ++given.loads_broken_off;
    if (step) (void)stream.wait_committed(*step);  // somebody waits: no gathering
  }
  w.releasing = false;
  w.wake.notify_all();
}

template <class F>
void LockService::Impl::for_each_in_the_way(const Entry& e, F&& fn) const {
  if (const auto found = wants.find(e.family); found != wants.end())
    for (const auto& [id, want] : found->second)
      if (id != me && is_live(id) && conflict(e.held, want.modes)) fn(want.modes);
}

bool LockService::Impl::only_changers_wait(const Entry& e) const {
  bool some = false, others = false;
  for_each_in_the_way(e, [&](const LockModes& modes) {
    (modes.names == LockMode::kExclusive ? some : others) = true;
  });
  return some && !others && e.held.names == LockMode::kExclusive;
}

// What others will ask for next may go along; the client knows. `most`: what they leave us now.
LockModes LockService::Impl::choose_keep(Entry& e, const LockModes& most) {
  LockModes asked;
  for_each_in_the_way(e, [&](const LockModes& modes) { asked = merge(asked, modes); });
  const Time now = rt::now();
  if (now - e.asked_at > kSpreadFor) e.asks = 0;
  if (!asked.files.none()) {
    e.asked_at = now;
    if (!(asked.files == e.last_asked)) ++e.asks;
    e.last_asked = asked.files;
  }
  if (!client) return most;
  return intersect(client->choose_keep(e.family, e.held, most, asked, e.asks >= kSpread), most);
}

std::optional<StepNo> LockService::Impl::release(Entry& e, Work& w, const LockModes& keep) {
  Slot slot(w);
  (void)stream.wait_room();
  if (fenced || e.held.none()) return std::nullopt;
  std::vector<meta::Mutation> mutations;
  if (client) mutations = client->prepare_release(e.family, keep);
  if (fenced || e.held.none()) return std::nullopt;  // none: abandoned by an rmdir meanwhile
  e.usable = intersect(e.usable, keep);
  const meta::CommitStream::Limits& limits = stream.limits();
  // Room for the record, the grants, ours and others', and our want.
  const std::size_t rest = 8 + e.grants.size() + 3 * kMostGrants;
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
  const LockModes before = e.held;
  change_record(step, e, keep);
  pass_on(step, e, w, before, keep);
  step.on_commit = [this, family = e.family] { stream_done(family); };
  ++counters.releases;
  ++e.stream_pending;
  e.alone_at = {};
  set_held(e, keep);
  const StepNo number = stream.append(std::move(step));
  if (client) client->on_released(e.family, keep);
  return number;
}

void LockService::Impl::change_record(meta::Step& step, Entry& e, const LockModes& keep) {
  std::string key = keys.lock(e.family, me.node, me.epoch);
  if (keep.none())
    step.erase(std::move(key));
  else
    step.put(std::move(key), meta::encode(record_of(keep)));
  for (std::uint64_t serial : e.grants) step.erase(keys.grant(e.family, me.node, me.epoch, serial));
  trim_marks(step, e, keep);
  record_taken(e, keep);
}

// One record of all that is held instead of a record and grants. What stands in sum does not
// change.
void LockService::Impl::rewrite_record(Entry& e, const LockModes& all,
                                       std::vector<std::string> strays) {
  meta::Step step;
  change_record(step, e, all);
  const std::size_t most = stream.limits().txn_ops - 8;
  for (std::string& key : strays)
    if (step.mutations.size() < most) step.erase(std::move(key));
  step.on_commit = [this, family = e.family] { stream_done(family); };
  ++e.stream_pending;
  (void)stream.append(std::move(step));
}

// With the release goes what saves others and ourselves a commit: the grants to those whose turn it
// is, each valid only while its want stands unchanged (whoever deletes a want of its own can count
// on no grant for it afterwards); and our own want, where somebody waits here for what is given up.
void LockService::Impl::pass_on(meta::Step& step, Entry& e, Work& w, const LockModes& before,
                                const LockModes& keep) {
  if (const auto asked = wants.find(e.family); asked != wants.end()) {
    auto grants = grants_for(before, keep, asked->second, me, is_live);
    if (grants.size() == 1)
      grants.front().second.modes =
          with_what_is_left(grants.front(), before, keep, asked->second, me, is_live);
    for (const auto& [id, want] : grants) {
      if (step.conditional.size() == kMostGrants) break;
      auto grant = std::make_shared<meta::Txn>();
      meta::Compare stands;
      stands.key = keys.want(e.family, id.node, id.epoch);
      stands.number = want.mod.v;
      grant->success.emplace_back(meta::PutOp{keys.grant(e.family, id.node, id.epoch, want.serial),
                                              meta::encode(record_of(want.modes)), 0});
      grant->success.emplace_back(meta::DeleteOp{stands.key, {}});
      grant->compares.push_back(std::move(stands));
      step.conditional.push_back(std::move(grant));
    }
  }
  if (w.want_meant || !w.driving) return;
  LockModes wish;
  for (const Waiter* waiter : w.waiters)
    if (!waiter->done) wish = merge(wish, missing(keep, waiter->need));
  if (!wish.none()) step.put(keys.want(e.family, me.node, me.epoch), next_want(w, wish));
}

// A step that changed the record has committed.
void LockService::Impl::stream_done(Family family) {
  Entry* e = find(family);
  ETCFS_ASSERT(e && e->stream_pending > 0);
  --e->stream_pending;
  if (e->work) e->work->wake.notify_all();
  maybe_drop(*e);
}

void LockService::Impl::queue_release(Entry& e) {
  if (e.queued || dead() || !group) return;
  e.queued = true;
  release_queue.push_back(e.family);
  if (release_workers >= kReleaseWorkers) return;
  ++release_workers;
  group->spawn([this] { release_worker(); });
}

void LockService::Impl::release_worker() {
  while (!release_queue.empty() && !dead()) {
    const Family family = release_queue.front();
    release_queue.pop_front();
    release_one(family);
  }
  --release_workers;
}

void LockService::Impl::release_one(Family family) {
  Entry* e = find(family);
  ETCFS_ASSERT(e && e->queued);
  e->queued = false;
  const bool busy = e->work || e->reserved > 0 || rt::now() - e->last_served < kBusyGap ||
                    (options.generation != 0 && !restored);
  if (e->held.none() || (busy && !releasing_all)) return maybe_drop(*e);
  Ref ref(*this, family);
  Work& w = ref.work();
  w.wake.wait([&] { return !w.slot || dead(); });
  if (!dead()) (void)release(ref.entry(), w, {});
}

void LockService::Impl::enforce_budget() {
  if (held_count <= options.held_budget || !release_queue.empty()) return;
  std::size_t surplus = held_count - options.held_budget + options.held_budget / 32;
  std::size_t looked = 2 * surplus;
  for (Entry* e = lru_first; e && surplus > 0 && looked > 0; e = e->lru_next, --looked) {
    if (e->work || e->queued) continue;
    queue_release(*e);
    --surplus;
  }
}

void LockService::Impl::release_all() {
  releasing_all = true;
  while (!dead() && held_count > 0) {
    std::vector<Family> all;
    for (const auto& [family, e] : entries)
      if (!e.held.none() && !e.queued) all.push_back(family);
    std::sort(all.begin(), all.end());
    for (Family family : all) queue_release(entries.at(family));
    wake.wait_until(rt::now() + 100ms, [&] { return dead() || held_count == 0; });
  }
  releasing_all = false;
  if (!fenced) (void)stream.sync();
}

}  // namespace etcfs::cluster
