#include "cluster/lock_service.h"

#include <map>

#include "base/metrics.h"
#include "cluster/locks/acquirer.h"
#include "cluster/locks/prefetcher.h"
#include "cluster/locks/recovery.h"
#include "cluster/locks/release.h"
#include "rt/wait_account.h"

namespace etcfs::cluster {

using namespace locks;

namespace {
constexpr Nanos kAuditInterval = 200ms;
}  // namespace

LockService::LockService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
                         meta::CommitStream& stream, Membership& membership,
                         const GrantLoader& loader, Options options)
    : stream_(stream), membership_(membership), options_(options) {
  holders_ = std::make_unique<Holders>(
      HolderId{guard.node(), guard.epoch()},
      [this](const HolderId& id) { return membership_.is_current(id.node, id.epoch); });
  lifecycle_ =
      std::make_unique<Lifecycle>(options.generation != 0, [this] { table_->notify_all(); });
  table_ = std::make_unique<LockTable>(lifecycle_->changed());
  store_ = std::make_unique<LockStore>(kv, keys, guard, membership, loader, options.load_limit,
                                       stream.limits().txn_ops, [this] { lifecycle_->fence(); });
  requests_ = make_request_mirror();
  writer_ = std::make_unique<RecordWriter>(*table_, *store_, stream, counters_, options.generation);
  inherited_loans_ = std::make_unique<InheritedLoans>();
}

LockService::~LockService() { lifecycle_->kill(); }

std::unique_ptr<RequestMirror> LockService::make_request_mirror() {
  RequestMirror::Listener listener;
  listener.own_request_deleted = [this](Family family, Revision at) {
    acquirer_->on_own_request_deleted(family, at);
  };
  listener.changed = [this](const RequestChange& change) {
    acquirer_->on_request_changed(change);
    revoker_->check(change.family);
  };
  listener.reloaded = [this](Revision at) { acquirer_->on_requests_reloaded(at); };
  listener.watch_restored = [this] {
    for (const auto& [family, requests] : requests_->all()) revoker_->check(family);
  };
  return std::make_unique<RequestMirror>(*store_, *lifecycle_, *holders_, std::move(listener));
}

void LockService::set_client(LockClient& client) {
  ETCFS_ASSERT(!client_);
  client_ = &client;
  const std::size_t txn_ops = stream_.limits().txn_ops;
  const OnAcquired on_acquired = std::bind_front(&LockService::install, this);
  const auto writes_end = [this](const HolderId& id) {
    membership_.explain_locked_files(id.node, id.epoch);
    return membership_.writes_over_at(id.node, id.epoch, options_.in_place_grace);
  };

  stale_ = std::make_unique<StaleRecords>(*holders_, writes_end,
                                          [this] { return client_->settle_late_writes(); });
  sweeper_ = std::make_unique<Sweeper>(*store_, *requests_, *stale_, *lifecycle_, txn_ops);
  releaser_ = std::make_unique<Releaser>(Releaser::Deps{
      *table_, *store_, *writer_, stream_, *requests_, *holders_, *lifecycle_, client, counters_});
  revoker_ = std::make_unique<Revoker>(Revoker::Deps{*table_, *releaser_, sharing_, *requests_,
                                                     *holders_, *lifecycle_, client, options_});
  evictor_ = std::make_unique<Evictor>(*table_, *releaser_, *lifecycle_, options_.held_budget);
  acquirer_ = std::make_unique<Acquirer>(
      *table_, *lifecycle_, membership_,
      Acquisition::Deps{*store_, *writer_, *requests_, sharing_, *stale_, *holders_, options_,
                        counters_, on_acquired, *inherited_loans_});
  prefetcher_ = std::make_unique<Prefetcher>(
      Prefetcher::Deps{*table_, *store_, *requests_, *lifecycle_, counters_, on_acquired}, txn_ops);
  recovery_ = std::make_unique<Recovery>(
      Recovery::Deps{*table_, *store_, *writer_, *requests_, *lifecycle_,
                     [this](const LockNeed& need) { return acquirer_->acquire(need); },
                     [this](Family family) { revoker_->check(family); }});
}

void LockService::set_loan_client(LoanClient& client) {
  ETCFS_ASSERT(client_ && !loan_client_);
  loan_client_ = &client;
  loan_steps_ =
      std::make_unique<LoanSteps>(LoanSteps::Deps{*store_, *releaser_, stream_, *lifecycle_, client,
                                                  std::bind_front(&LockService::install, this),
                                                  sharing_.tuning()});
  lender_ =
      std::make_unique<Lender>(Lender::Deps{*table_, *loan_steps_, *releaser_, *lifecycle_,
                                            membership_, *client_, client, options_.generation});
  borrower_ = std::make_unique<Borrower>(Borrower::Deps{*table_, *loan_steps_, *releaser_, *writer_,
                                                        *requests_, *inherited_loans_, *lifecycle_,
                                                        client, sharing_.tuning()});
  acquirer_->set_loans(*lender_, *borrower_);
}

void LockService::inherit_loans(std::span<const JournaledLoan> loans) {
  for (const JournaledLoan& loan : loans) inherited_loans_->add(loan, *loan_client_);
}

meta::LoanReply LockService::on_loan_request(const peer::PeerId& from,
                                             const meta::LoanRequest& request) {
  if (!lifecycle_->started() || lifecycle_->ended()) return {};
  switch (request.kind) {
    case meta::LoanRequest::Kind::kBorrow:
      return lender_->lend(from, request);
    case meta::LoanRequest::Kind::kReturn:
      return lender_->take_back(from, request);
    case meta::LoanRequest::Kind::kRecall:
      break;
  }
  return borrower_->on_recall(from, request);
}

bool LockService::borrows(Family family) const {
  const FamilyLock* lock = table_->find(family);
  return lock && lock->borrowing();
}

bool LockService::is_lent_exclusively(Ino file, const peer::PeerId& borrower) const {
  const FamilyLock* lock = table_->find(file.family());
  if (!lock || !lock->lending()) return false;
  const auto lent = lock->lending()->files.find(file.index());
  return lent != lock->lending()->files.end() && lent->second.left() == LockMode::kNone &&
         lent->second.loans.contains(borrower);
}

Result<void> LockService::start() {
  ETCFS_ASSERT(client_ && !lifecycle_->started());
  stream_.on_fenced([this] { lifecycle_->fence(); });
  membership_.on_fenced([this] { lifecycle_->fence(); });
  // A peer's locks expire with its epoch, and its marks when its writes have ended.
  const auto on_records_expired = [this](const auto&...) {
    sweeper_->schedule();
    table_->notify_all();
  };
  membership_.on_epoch_raised(on_records_expired);
  membership_.on_ended(on_records_expired);
  ETCFS_CHECK(requests_->load());
  lifecycle_->start();
  lifecycle_->spawn([this] { requests_->run(); });
  lifecycle_->spawn([this] { run_audits(); });
  lifecycle_->spawn([this] { sweeper_->run(); });
  return {};
}

void LockService::stop() {
  lifecycle_->stop();
  requests_->close();
}

void LockService::restored() { lifecycle_->finish_restoring(); }

void LockService::run_audits() {
  while (lifecycle_->sleep_for(kAuditInterval)) {
    sharing_.expire();
    recovery_->audit();
  }
}

// The client gets the data before any operation can use the lock.
void LockService::install(FamilyLock& lock, Acquired acquired) {
  const rt::NoBlockScope atomic;
  const LockModes before = lock.held();
  if (acquired.inherited_loans) borrower_->adopt(lock, acquired.modes.files);
  inherited_loans_->forget(lock.family());
  if (acquired.data.requested) sharing_.note_shared(lock.family());
  table_->acquire(lock, acquired);
  client_->on_granted(lock.family(), before, acquired.modes, std::move(acquired.data));
  lock.satisfy_waiters();
  revoker_->check(lock.family());
  evictor_->enforce_budget();
}

const LockModes& LockService::usable(Family family) const {
  static const LockModes kNothing;
  const FamilyLock* lock = table_->find(family);
  return lock && !lifecycle_->fenced() ? lock->usable() : kNothing;
}

Result<void> LockService::acquire(std::span<const LockNeed> needs, unsigned setbacks) {
  rt::assert_in_fiber();
  const rt::WaitScope wait_scope(rt::WaitCause::kLock);
  ++counters_.acquires;
  struct Observe {  // also when this fiber is unwound
    const Time begin = rt::now();
    ~Observe() { metrics::observe(metrics::Histogram::kLocks, rt::now() - begin); }
  } observe;
  if (needs.size() == 1) return acquirer_->acquire(needs.front());
  std::map<Family, LockNeed> ordered;
  for (const LockNeed& need : needs) {
    LockNeed& sum = ordered[need.family];
    sum = {need.family, merge(sum.modes, need.modes), merge(sum.hint, need.hint),
           merge(sum.expected, need.expected), std::min(sum.deadline, need.deadline)};
    sum.reroutable = need.reroutable;
  }
  // Without this, two nodes that need the same families could take them from each other forever.
  Reservation reserved(*this, setbacks);
  for (const auto& [family, need] : ordered) {
    ETCFS_CHECK(acquirer_->acquire(need));
    reserved.add(family);
  }
  return {};
}

void LockService::reroute_waiters(Family family) {
  FamilyLock* lock = table_->find(family);
  if (!lock || !lock->pinned()) return;
  lock->notify();  // the request is withdrawn unless another operation waits
  lock->waiters().reroute();
}

Result<void> LockService::acquire_ahead(std::span<const Family> families, const LockModes& modes) {
  return prefetcher_->prefetch(families, modes);
}

void LockService::Reservation::add(Family family) {
  if (FamilyLock* lock = service_.table_->find_held(family)) {
    lock->turn().reserve(Turn::Purpose::kOperation, setbacks_);
    operations_.push_back(lock);
  }
}

void LockService::Reservation::add_load(Family family) {
  if (FamilyLock* lock = service_.table_->find_held(family)) {
    lock->turn().reserve(Turn::Purpose::kDirectoryLoad);
    loads_.push_back(lock);
  }
}

LockService::Reservation::~Reservation() {
  const auto end = [this](FamilyLock& lock, Turn::Purpose purpose) {
    lock.turn().unreserve(purpose);
    if (!service_.lifecycle_->ended()) lock.turn().restart_awaiting(rt::now());
    lock.notify();
    service_.table_->remove_if_unused(lock);
  };
  for (FamilyLock* lock : loads_) {
    FamilyHistory* history = service_.sharing_.find(lock->family());
    if (history && lock->held().names != LockMode::kNone) history->interrupted_loads = 0;
    end(*lock, Turn::Purpose::kDirectoryLoad);
  }
  for (FamilyLock* lock : operations_) end(*lock, Turn::Purpose::kOperation);
}

std::unique_ptr<LockService::Reservation> LockService::reserve(std::span<const Family> families,
                                                               unsigned setbacks) {
  auto out = std::make_unique<Reservation>(*this, setbacks);
  for (Family family : families) out->add(family);
  return out;
}

std::unique_ptr<LockService::Reservation> LockService::reserve_to_load(Family family) {
  auto out = std::make_unique<Reservation>(*this);
  out->add_load(family);
  return out;
}

void LockService::note_served(Family family) {
  FamilyLock* lock = table_->find_held(family);
  if (!lock) return;
  // The first operation brings the end of the turn forward.
  if (!lock->turn().has_served()) lock->notify();
  table_->note_served(*lock, rt::now());
}

void LockService::note_unserved(Family family) {
  if (FamilyLock* lock = table_->find(family); lock && lock->turn().stop_awaiting()) lock->notify();
}

bool LockService::contended(Family family) const {
  FamilyLock* lock = table_->find(family);
  if (lock && (lock->borrowing() || !lock->revocation().is(RevocationState::kNone))) return true;
  return sharing_.is_contended(family);
}

bool LockService::names_contended(Family family) const {
  FamilyLock* lock = table_->find(family);
  if (!lock || !lock->revocation().is(RevocationState::kNone)) return true;
  const FamilyHistory* history = sharing_.find(family);
  if (!history) return false;
  // A writer gets no exemption: its own calls could block the expiry of its names.
  const bool writer = lock->held().names == LockMode::kExclusive;
  return sharing_.policy().are_names_contended(
      *history, writer ? Holding{} : lock->directory_holding(), rt::now());
}

bool LockService::awaited(Family family) const {
  FamilyLock* lock = table_->find(family);
  return lock && lock->pinned() && !lock->waiters().all_satisfied();
}

Nanos LockService::longest_wait(Family family) const {
  FamilyLock* lock = table_->find(family);
  return lock && lock->pinned() ? lock->waiters().longest_wait() : Nanos{0};
}

void LockService::adopt(meta::Step& step, Family family) {
  writer_->adopt(step, family).satisfy_waiters();
  evictor_->enforce_budget();
}

void LockService::abandon(meta::Step& step, Family family) { writer_->abandon(step, family); }

Result<void> LockService::mark_in_place(std::span<const Ino> files) {
  rt::assert_in_fiber();
  return writer_->mark_in_place(files);
}

Result<void> LockService::remove_marks(const std::function<bool(Family)>& chosen) {
  return writer_->remove_marks(chosen);
}

const LockRelease* LockService::release_of(Family family) const {
  const FamilyLock* lock = table_->find(family);
  return lock ? lock->release() : nullptr;
}

void LockService::close(Family family) { table_->find(family)->close(); }

void LockService::withhold(Family family, const FileModes& files) {
  table_->find(family)->withhold(files);
}

bool LockService::release_now(Family family) {
  const LockTable::Pin lock(*table_, family);
  lock->changed().wait([&] { return lock->can_begin(RecordState::kReleasing) || lifecycle_->ended(); });
  if (lifecycle_->ended() || lifecycle_->restoring()) return false;
  return lock->claimed().none() || releaser_->release(*lock, {});
}

void LockService::release_idle(std::span<const Family> families) {
  for (Family family : families) evictor_->evict(family);
}

void LockService::release_all() {
  if (held_families() > 0) evictor_->evict_all();
  if (lifecycle_->fenced() || !stream_.sync()) return;
  // The table lacks the inherited records that this process has not needed.
  if (lifecycle_->restarted()) sweeper_->sweep_own();
}

std::size_t LockService::held_families() const { return table_->held_count(); }

}  // namespace etcfs::cluster
