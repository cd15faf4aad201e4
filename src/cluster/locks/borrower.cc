#include "cluster/locks/borrower.h"

#include <algorithm>

namespace etcfs::cluster::locks {
namespace {

using Kind = meta::LoanRequest::Kind;
using Verdict = meta::LoanReply::Verdict;

constexpr Nanos kBorrowPause = 2ms, kReturnInterval = 20ms;
constexpr Nanos kRecordIdle = 500ms;
constexpr std::size_t kMaxBorrowedFiles = 256;

bool is_borrowing(const FamilyLock& lock, std::uint64_t id) {
  return lock.borrowing() && lock.borrowing()->id == id;
}

}  // namespace

Borrower::Outcome Borrower::attempt(FamilyLock& lock) {
  const Family family = lock.family();
  const std::optional<peer::PeerId> lender = d_.client.lender_of(family);
  if (!lender || d_.inherited.contains(family)) return Outcome::kRefused;
  // The request includes what the operations have already, so that they get all files at once.
  const LockModes needed = lock.waiters().needed();
  const meta::Loans asked = loans_for(needed.files);
  if (needed.names != LockMode::kNone || asked.empty()) return Outcome::kRefused;
  if (lock.borrowing() && lock.borrowing()->lender != lender) return Outcome::kRefused;
  if (d_.requests.requested_by_peer(family)) {  // the record would be in its way
    lock.changed().wait_until(rt::now() + kBorrowPause);
    return Outcome::kRetry;
  }
  return lock.borrowing() ? borrow(lock, asked) : enroll(lock, *lender);
}

// A lender has held the whole family, so this node has no record of it that it does not know.
Borrower::Outcome Borrower::enroll(FamilyLock& lock, const peer::PeerId& lender) {
  const meta::LoanReply reply = d_.client.send(lender, {Kind::kBorrow, lock.family()});
  if (reply.verdict == Verdict::kRefused) return Outcome::kRefused;
  if (reply.verdict == Verdict::kRetry || !lock.held().none() ||
      d_.requests.requested_by_peer(lock.family()) || !lock.can_begin(RecordState::kAcquiring) ||
      d_.lifecycle.ended()) {
    rt::sleep_for(kBorrowPause);
    return Outcome::kRetry;
  }
  Borrowing& borrowing = begin(lock);
  borrowing.lender = lender;
  borrowing.received = reply.serial;
  d_.releaser.commit_now(d_.writer.store_borrowers_record(lock));
  return Outcome::kRetry;
}

Borrowing& Borrower::begin(FamilyLock& lock) {
  Borrowing& borrowing = d_.table.begin_borrowing(lock);
  borrowing.id = ++last_id_;
  borrowing.last_loan = rt::now();
  d_.lifecycle.spawn(
      [this, pin = LockTable::Pin(d_.table, lock.family()), id = last_id_] { run(*pin, id); });
  return borrowing;
}

void Borrower::adopt(FamilyLock& lock, const FileModes& files) {
  Borrowing& borrowing = begin(lock);
  for (const FileRange& range : files.ranges())
    for (std::uint32_t index = range.first; index <= range.last; ++index)
      d_.client.journal(borrowing.files[index].journaled,
                        {Ino(lock.family(), index), range.mode, /*borrowed=*/true});
}

// The caller has found the lock stable, so the record has committed.
Borrower::Outcome Borrower::borrow(FamilyLock& lock, const meta::Loans& asked) {
  const std::uint64_t id = lock.borrowing()->id;
  const peer::PeerId lender = *lock.borrowing()->lender;
  struct InFlight {  // also when this fiber is unwound
    Borrower& owner;
    FamilyLock& lock;
    ~InFlight() {
      owner.asked_.erase(lock.family());
      lock.notify();
    }
  } in_flight{*this, lock};
  asked_[lock.family()] = modes_of(asked);
  const meta::LoanReply reply = d_.client.send(lender, {Kind::kBorrow, lock.family(), asked});
  if (reply.verdict == Verdict::kRefused) return Outcome::kRefused;
  if (reply.verdict == Verdict::kRetry) rt::sleep_for(kBorrowPause);
  // Without the record for a moment, another node may have claimed the files.
  if (reply.verdict != Verdict::kDone || !d_.steps.await(lock, RecordState::kAcquiring) ||
      !is_borrowing(lock, id))
    return Outcome::kRetry;
  return accept(lock, reply);
}

Borrower::Outcome Borrower::accept(FamilyLock& lock, const meta::LoanReply& reply) {
  Borrowing& borrowing = *lock.borrowing();
  const auto note = [&] {
    borrowing.received = reply.serial;
    borrowing.last_loan = rt::now();
    for (const meta::Loan& loan : reply.loans) {
      BorrowedFile& file = borrowing.files[loan.index];
      file.serial = loan.serial;
      file.since = rt::now();
      const LockMode mode = stronger(loan.mode, lock.held().files.at(loan.index));
      d_.client.journal(file.journaled, {Ino(lock.family(), loan.index), mode, /*borrowed=*/true});
    }
  };
  return d_.steps.raise(lock, reply.loans, borrowing.returned_by, note) ? Outcome::kAcquired
                                                                        : Outcome::kRefused;
}

bool Borrower::give_back(FamilyLock& lock, meta::Loans& kept) {
  FileModes keep = lock.held().files;
  for (meta::Loan& loan : kept) {
    loan.mode = weaker(loan.mode, keep.at(loan.index));
    const LockMode taken = loan.mode == LockMode::kNone ? LockMode::kExclusive : LockMode::kShared;
    keep = yield_to(keep, FileModes::one(loan.index, taken));
  }
  Borrowing& borrowing = *lock.borrowing();
  const std::optional<StepNo> step = d_.steps.lower(lock, keep, [&] {
    for (meta::Loan& loan : kept) {
      const auto file = borrowing.files.find(loan.index);
      if (file == borrowing.files.end()) continue;
      const Ino ino(lock.family(), loan.index);
      // Under another loan than the lender means, this node may know less than it must.
      if (file->second.serial == loan.serial) loan.state = d_.client.describe(ino);
      if (loan.mode == LockMode::kNone)
        borrowing.files.erase(file);
      else
        d_.client.journal(file->second.journaled, {ino, loan.mode, /*borrowed=*/true});
    }
  });
  if (!step) return false;
  borrowing.returned_by = *step;
  return d_.steps.commit(*step);
}

meta::LoanReply Borrower::on_recall(const peer::PeerId& lender, const meta::LoanRequest& request) {
  const LockTable::Pin lock(d_.table, request.family);
  meta::Loans kept = request.loans;
  // The recall may have overtaken the reply that makes the loan.
  const auto on_its_way = [&](const meta::Loan& loan) {
    const auto asked = asked_.find(request.family);
    return asked != asked_.end() && asked->second.at(loan.index) != LockMode::kNone &&
           lock->borrowing() && loan.serial > lock->borrowing()->received;
  };
  lock->changed().wait(
      [&] { return d_.lifecycle.ended() || std::ranges::none_of(kept, on_its_way); });
  d_.steps.await_pause(*lock, kept);
  if (!d_.steps.await(*lock, RecordState::kReleasing) || d_.inherited.contains(request.family))
    return {};
  for (meta::Loan& loan : kept) loan.state.clear();
  if (lock->borrowing()) {
    if (lock->borrowing()->lender != lender || !give_back(*lock, kept)) return {};
  } else {  // all loans have ended with the record
    for (meta::Loan& loan : kept) loan.mode = LockMode::kNone;
    if (!d_.steps.commit_all()) return {};
  }
  return {.verdict = Verdict::kDone, .loans = std::move(kept)};
}

meta::Loans Borrower::idle_loans(const FamilyLock& lock, bool all) const {
  const Borrowing& borrowing = *lock.borrowing();
  const std::size_t surplus =
      borrowing.files.size() - std::min(borrowing.files.size(), kMaxBorrowedFiles);
  std::vector<std::pair<Time, std::uint32_t>> by_due;
  for (const auto& [index, file] : borrowing.files) {
    const LoanClient::Use use = d_.client.use_of(Ino(lock.family(), index));
    const bool exclusive = lock.held().files.at(index) == LockMode::kExclusive;
    // An exclusive loan would delay the next node's lookup, whereas a shared one delays only a
    // change.
    const Time due =
        std::max(use.last, file.since) + (exclusive ? d_.tuning.loan_idle : d_.tuning.memory);
    by_due.emplace_back(use.open ? Time::max() : due, index);
  }
  std::ranges::sort(by_due);
  meta::Loans idle;
  for (const auto& [due, index] : by_due) {
    if (idle.size() == meta::kMaxLoansPerMessage) break;
    if (all || due <= rt::now() || idle.size() < surplus)
      idle.push_back({.index = index, .serial = borrowing.files.at(index).serial});
  }
  std::ranges::sort(idle, {}, &meta::Loan::index);
  return idle;
}

void Borrower::run(FamilyLock& lock, std::uint64_t id) {
  const Family family = lock.family();
  for (Nanos pause = kReturnInterval; d_.lifecycle.sleep_for(pause);) {
    if (!d_.steps.await(lock, RecordState::kReleasing) || !is_borrowing(lock, id)) return;
    const std::optional<peer::PeerId> lender = lock.borrowing()->lender;
    if (!lender) return end(lock);
    const bool served = d_.client.lender_of(family) == lender;
    meta::Loans idle = idle_loans(lock, /*all=*/!served);
    pause = idle.size() == meta::kMaxLoansPerMessage ? Nanos{0} : kReturnInterval;
    if (!idle.empty()) {
      if (!give_back(lock, idle)) return end(lock);
      // If this is lost, the lender recalls the files when it needs them.
      (void)d_.client.send(*lender, {Kind::kReturn, family, std::move(idle)});
    } else if (lock.held().none() && !asked_.contains(family) &&
               (!served || rt::now() >= lock.borrowing()->last_loan + kRecordIdle)) {
      return end(lock);
    }
  }
}

// Another node must not get a file before this one has restored its unsynced data.
void Borrower::end(FamilyLock& lock) {
  while (d_.lifecycle.restoring())
    if (!d_.lifecycle.sleep_for(kReturnInterval)) return;
  if (!d_.steps.await(lock, RecordState::kReleasing) || !lock.borrowing()) return;
  if (const std::optional<StepNo> step = d_.releaser.release(lock, {}))
    d_.releaser.commit_now(*step);
}

}  // namespace etcfs::cluster::locks
