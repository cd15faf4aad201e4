#include "cluster/locks/release.h"

#include <algorithm>
#include <utility>

#include "meta/commit_batch.h"

namespace etcfs::cluster::locks {
namespace {
constexpr std::size_t kOpsPerGrant = 3, kOpsPerGuard = 5;
constexpr Nanos kPollPause = 100us;
constexpr Nanos kMinIdleForEviction = 10ms;
constexpr Nanos kEvictAllInterval = 100ms;
constexpr std::size_t kMaxEvictionWorkers = 8;
}  // namespace

// A release that waits for the device blocks all that the node has of the family, so the rest goes
// first. Nothing blocks between the parts: the node acquires and borrows nothing meanwhile.
std::optional<StepNo> Releaser::release(FamilyLock& lock, const LockModes& keep) {
  Released last = release_once(lock, keep, /*may_request=*/true);
  while (!last.withheld.none()) {
    if (const LockModes stalled{LockMode::kNone, last.withheld}; lock.held() != stalled)
      last = release_once(lock, stalled, /*may_request=*/false);
    if (!last.step || keep.covers(lock.held())) break;
    last = release_once(lock, intersect(keep, lock.held()), /*may_request=*/false);
  }
  return last.step;
}

Releaser::Released Releaser::release_once(FamilyLock& lock, const LockModes& wanted,
                                          bool may_request) {
  const FamilyLock::Change change(lock, RecordState::kReleasing);
  const auto obsolete = [&] { return d_.lifecycle.fenced() || lock.claimed().none(); };
  (void)d_.stream.wait_room(meta::Work::kCommit);
  if (obsolete()) return {};
  lock.begin_release(wanted);
  std::vector<meta::Mutation> mutations = d_.client.prepare_release(lock.family(), *lock.release());
  if (obsolete()) return {};

  const rt::NoBlockScope atomic;
  const LockModes keep = lock.release()->keep;
  const bool stalled = !lock.release()->withheld.none();
  if (stalled) d_.writer.withdraw_request(lock);  // it could neither use a grant nor pass it on
  meta::Step step = append_overflow(std::move(mutations), lock.records().grants().size());
  // A borrower's files are not its own to grant, and its operations will borrow them again.
  const bool owner = !lock.borrowing();
  ETCFS_ASSERT(owner || wanted.none());
  if (owner) add_grants(step, lock, keep);
  if (owner || keep.none())
    d_.writer.replace(step, lock, keep);
  else
    d_.writer.narrow_borrowers_record(step, lock, keep);
  if (owner && may_request && !stalled) add_request(step, lock, keep);
  const std::unique_ptr<LockRelease> done = d_.table.release(lock);
  ++d_.counters.releases;
  const StepNo number = d_.stream.append(std::move(step));
  d_.client.on_released(lock.family(), *done);
  return {number, done->withheld};
}

std::optional<StepNo> Releaser::lower(FamilyLock& lock, const LockModes& keep,
                                      const std::function<void()>& note) {
  const FamilyLock::Change change(lock, RecordState::kReleasing);
  lock.begin_release(keep, /*single_files=*/true);
  std::vector<meta::Mutation> mutations = d_.client.prepare_release(lock.family(), *lock.release());
  if (d_.lifecycle.fenced()) return std::nullopt;

  const rt::NoBlockScope atomic;
  if (meta::Step step = append_overflow(std::move(mutations), 0); !step.mutations.empty())
    (void)d_.stream.append(std::move(step));
  const bool stalled = !lock.release()->withheld.none();
  if (!stalled) note();
  d_.client.on_released(lock.family(), *d_.table.release(lock));
  if (stalled) return std::nullopt;
  return d_.stream.last_appended();
}

// The Change lasts until the commit: a grant for the same request could not share its transaction.
bool Releaser::answer(FamilyLock& lock, const HolderId& requester, const Request& query) {
  const FamilyLock::Change change(lock, RecordState::kReleasing);
  std::string answer = d_.client.answer_query(lock.family(), query.modes.files);
  if (answer.empty() || answer.size() > d_.stream.limits().txn_bytes / 2) return false;
  meta::Step step;
  d_.store.stage_answer(step, lock.family(), requester, query, std::move(answer));
  commit_now(d_.stream.append(std::move(step)));
  return true;
}

// Appends the mutations that do not fit into the release step, and returns a step with the rest.
meta::Step Releaser::append_overflow(std::vector<meta::Mutation> mutations,
                                     std::size_t own_grants) {
  const meta::CommitStream::Limits& limits = d_.stream.limits();
  const std::size_t release_ops =
      RecordWriter::kSpareOps + own_grants + kOpsPerGrant * kMaxGrantsPerRelease;
  const std::size_t max_ops = limits.txn_ops - std::min(release_ops, limits.txn_ops / 2);
  const std::size_t max_bytes = limits.txn_bytes / 2;
  meta::Step step;
  std::size_t bytes = 0;
  for (meta::Mutation& mutation : mutations) {
    const std::size_t cost = meta::CommitBatch::cost(mutation);
    if (step.mutations.size() >= max_ops || (bytes > 0 && bytes + cost > max_bytes)) {
      (void)d_.stream.append(std::exchange(step, {}));
      bytes = 0;
    }
    bytes += cost;
    step.mutations.push_back(std::move(mutation));
  }
  return step;
}

void Releaser::add_grants(meta::Step& step, FamilyLock& lock, const LockModes& keep) {
  const Family family = lock.family();
  const std::vector<Serial>& own_grants = lock.records().grants();
  const auto has_room = [&](std::size_t ops) {
    return step.mutations.size() + own_grants.size() + RecordWriter::kSpareOps + ops <=
           d_.stream.limits().txn_ops;
  };
  // etcd evaluates a guard before the whole batch, so it would not see an earlier step's grant.
  const bool may_guard =
      !lock.has_uncommitted_steps() && has_room(kOpsPerGrant + kOpsPerGuard + own_grants.size());
  const std::vector<Grant> grants =
      plan_grants(lock.held(), keep, d_.requests.of(family), d_.holders, may_guard);
  std::string note;
  if (lock.held().names == LockMode::kExclusive && has_room(kOpsPerGrant * grants.size()))
    note = annotate(step, family, grants);
  for (const Grant& grant : grants)
    d_.store.stage_grant(step, family, grant, grant.modes.names == LockMode::kNone ? "" : note,
                         own_grants);
}

// Returns the note for those of the grants that include the directory. They all have one mode.
std::string Releaser::annotate(meta::Step& step, Family family, const std::vector<Grant>& grants) {
  LockMode mode = LockMode::kNone;
  for (const Grant& grant : grants) mode = stronger(mode, grant.modes.names);
  if (mode == LockMode::kNone) return {};
  GrantAnnotation annotation =
      d_.client.annotate_grant(family, mode, d_.requests.of(family).size());
  for (meta::Mutation& mutation : annotation.mutations) {
    std::erase_if(step.mutations, [&](const meta::Mutation& m) { return m.key == mutation.key; });
    step.mutations.push_back(std::move(mutation));
  }
  if (annotation.note.size() * grants.size() > d_.stream.limits().txn_bytes / 4) return {};
  return std::move(annotation.note);
}

void Releaser::add_request(meta::Step& step, FamilyLock& lock, const LockModes& keep) {
  const Family family = lock.family();
  // Only an acquisition fiber would accept the grant or withdraw the request.
  if (lock.requesting() || lock.acquisition().is(AcquisitionState::kNone)) return;
  if (const LockModes needed = lock.waiters().needed_beyond(keep); !needed.none())
    d_.store.stage_request(step, family, d_.writer.issue_request(lock, needed));
}

void Revoker::check(Family family) {
  FamilyLock* lock = d_.table.find(family);
  if (!lock || d_.lifecycle.ended()) return;
  lock->notify();
  if (d_.lifecycle.restoring()) return;  // Recovery checks again later
  if (!lock->revocation().is(RevocationState::kNone) || !must_yield(*lock)) return;
  lock->revocation().enter(RevocationState::kPending);
  d_.lifecycle.spawn([this, pin = LockTable::Pin(d_.table, family)] { run(*pin); });
}

LockModes Revoker::keepable(const FamilyLock& lock) const {
  const Requests& requests = d_.requests.of(lock.family());
  LockModes keep = max_keep(lock.claimed(), requests, d_.holders, lock.requesting());
  if (!lock.requesting() || lock.waiters().longest_wait() < d_.options.stall) return keep;
  // A stalled request keeps from the younger ones only what its operations need.
  return merge(max_keep(lock.claimed(), requests, d_.holders, /*requesting=*/false),
               intersect(keep, lock.waiters().needed()));
}

Pace Revoker::pace_of(const FamilyLock& lock, const Demand& demand) const {
  // A holder that waits for one of the family's files would lose its turn before the file arrives.
  if (demand.directory_writers_only)
    return std::max(d_.client.pace(lock.family()),
                    lock.requesting() ? Pace::kSteady : Pace::kOccasional);
  if (demand.modes.names == LockMode::kNone && owns(lock.held(), demand.modes))
    return d_.client.file_pace(lock.family(), demand.modes.files);
  return Pace::kOccasional;
}

Demand Revoker::demand_for(const FamilyLock& lock) const {
  Demand demand = demand_on(lock.claimed(), d_.requests.of(lock.family()), d_.holders);
  const FamilyHistory& history = d_.sharing.note_shared(lock.family());
  if (d_.client.is_served_elsewhere(lock.family()))
    demand.age = {};
  else if (demand.modes.names != LockMode::kNone)
    demand.age = d_.sharing.policy().age_of_contention(history, rt::now());
  demand.previous = history.release;
  return demand;
}

void Revoker::run(FamilyLock& lock) {
  const Family family = lock.family();
  bool polled = false;
  Time directory_wanted = Time::max();
  Revision considered;
  while (!d_.lifecycle.ended() && must_yield(lock)) {
    if (!lock.can_begin(RecordState::kReleasing)) {
      lock.changed().wait();
      continue;
    }
    const bool answered = answer_query(lock, considered);
    if (d_.lifecycle.ended() || !must_yield(lock)) break;
    const Demand demand = demand_for(lock);
    if (answered && demand.queries_only) continue;
    if (demand.modes.names == LockMode::kExclusive)
      directory_wanted = std::min(directory_wanted, rt::now());
    const Pace pace = pace_of(lock, demand);
    if (pace == Pace::kInRequest) lock.turn().note_in_request(rt::now());
    const Time end = lock.turn().end(d_.sharing.tuning(), demand,
                                     d_.sharing.note_shared(family).interrupted_loads, pace);
    const bool just_polled = std::exchange(polled, false);
    if (rt::now() < end && !lock.borrowing()) {
      lock.changed().wait_until(end);
    } else if (!just_polled && lock.turn().has_served() &&
               (demand.directory_writers_only || pace != Pace::kOccasional)) {
      // The node may only look idle because this thread was too busy to read new operations.
      rt::sleep_for(kPollPause);
      polled = true;
    } else {
      hand_off(lock, demand, std::exchange(directory_wanted, Time::max()));
    }
  }
  lock.revocation().enter(RevocationState::kNone);
  lock.notify();
}

// Answers one query, if the client wants to. It sees each once: those after revision `considered`.
bool Revoker::answer_query(FamilyLock& lock, Revision& considered) {
  std::vector<std::pair<HolderId, Request>> queries;
  for (const auto& [id, request] : d_.requests.of(lock.family()))
    if (request.is_query() && request.modified > considered && d_.holders.is_live_peer(id))
      queries.emplace_back(id, request);
  std::ranges::sort(queries, {}, [](const auto& query) { return query.second.modified; });
  for (const auto& [id, query] : queries) {
    considered = query.modified;
    if (!owns(lock.held(), query.modes) || !d_.releaser.answer(lock, id, query)) continue;
    d_.requests.note_answered(lock.family(), id, query.modified);
    return true;
  }
  return false;
}

void Revoker::hand_off(FamilyLock& lock, const Demand& demand, Time directory_wanted) {
  const Family family = lock.family();
  const Time begin = rt::now();
  lock.revocation().enter(RevocationState::kHandingOff);
  const SharingTuning& tuning = d_.sharing.tuning();
  FamilyHistory& history = d_.sharing.note_shared(family);
  history.note_handoff(tuning, demand.modes.files, begin);
  history.interrupted_loads += lock.turn().loading();
  const bool spread = d_.sharing.policy().is_spreading(history);
  d_.client.on_handoff(family, demand.waiters);
  const LockModes most = intersect(keepable(lock), lock.held());
  const LockModes keep =
      lock.borrowing()
          ? LockModes{}
          : intersect(d_.client.choose_keep(family, lock.held(), most, demand.modes, spread), most);
  const bool loses_directory =
      lock.held().names != LockMode::kNone && keep.names == LockMode::kNone;
  const Nanos undisturbed = std::min(directory_wanted, begin) - lock.directory_holding().since;
  const std::optional<StepNo> step = d_.releaser.release(lock, keep);
  if (loses_directory)
    d_.sharing.note_shared(family).note_directory_lost(tuning, undisturbed, rt::now());
  if (step) d_.releaser.commit_now(*step);
  d_.sharing.note_shared(family).release = {.ended = rt::now(), .cost = rt::now() - begin};
  lock.revocation().enter(RevocationState::kPending);
}

void Evictor::evict(Family family) {
  if (FamilyLock* lock = table_.find_held(family); lock && !lock->pinned()) enqueue(*lock);
}

void Evictor::enforce_budget() {
  if (table_.held_count() <= budget_ || !queue_.empty()) return;
  // Going a little below the budget lets many releases share a commit.
  std::size_t surplus = table_.held_count() - budget_ + budget_ / 32;
  for (FamilyLock* lock : table_.least_recently_used(2 * surplus))
    if (!lock->pinned() && enqueue(*lock) && --surplus == 0) break;
}

void Evictor::evict_all() {
  const auto done = [this] { return lifecycle_.ended() || table_.held_count() == 0; };
  evicting_all_ = true;
  while (!done()) {
    for (FamilyLock* lock : LockTable::by_family(table_.least_recently_used(table_.held_count())))
      enqueue(*lock);
    lifecycle_.changed().wait_until(rt::now() + kEvictAllInterval, done);
  }
  evicting_all_ = false;
}

bool Evictor::enqueue(FamilyLock& lock) {
  if (lock.eviction().is(EvictionState::kQueued) || lifecycle_.ended() || !lifecycle_.started())
    return false;
  lock.eviction().enter(EvictionState::kQueued);
  queue_.push_back(&lock);
  if (workers_ < kMaxEvictionWorkers) {
    ++workers_;
    lifecycle_.spawn([this] { run(); });
  }
  return true;
}

void Evictor::run() {
  while (!queue_.empty() && !lifecycle_.ended()) {
    FamilyLock& lock = *queue_.front();
    queue_.pop_front();
    process(lock);
  }
  --workers_;
}

void Evictor::process(FamilyLock& lock) {
  lock.eviction().enter(EvictionState::kNone);
  const bool in_use = lock.pinned() || lock.turn().reserved() || lifecycle_.restoring() ||
                      rt::now() - lock.turn().last_served() < kMinIdleForEviction;
  if (lock.claimed().none() || (in_use && !evicting_all_)) return table_.remove_if_unused(lock);
  const LockTable::Pin pin(table_, lock.family());
  lock.changed().wait(
      [&] { return lock.can_begin(RecordState::kReleasing) || lifecycle_.ended(); });
  if (!lifecycle_.ended()) (void)releaser_.release(lock, {});
}

}  // namespace etcfs::cluster::locks
