#include "cluster/locks/lender.h"

#include <algorithm>
#include <memory>

#include "base/metrics.h"

namespace etcfs::cluster::locks {
namespace {

using LoanVerdict = meta::LoanReply::Verdict;

// A restarted process must fit the remaining ranges into one record.
constexpr std::size_t kMaxLentFiles = 2048;

LentFile* find_lent(const FamilyLock& lock, std::uint32_t index) {
  if (!lock.lending()) return nullptr;
  const auto found = lock.lending()->files.find(index);
  return found == lock.lending()->files.end() ? nullptr : &found->second;
}

}  // namespace

Lender::Busy::Busy(Lender& lender, Family family, const meta::Loans& files) : lender_(lender) {
  for (const meta::Loan& file : files) files_.emplace_back(family, file.index);
  lender.changed_.wait([this] {
    return std::ranges::none_of(files_, [this](Ino ino) { return lender_.busy_.contains(ino); });
  });
  lender.busy_.insert(files_.begin(), files_.end());
}

Lender::Busy::~Busy() {
  for (const Ino file : files_) lender_.busy_.erase(file);
  lender_.changed_.notify_all();
}

// The lease shows that no node had claimed the family when the borrower stored its record.
bool Lender::may_lend(FamilyLock& lock) const {
  return !d_.lifecycle.ended() && !lock.borrowing() && lock.claimed() == whole_family() &&
         lock.revocation().is(RevocationState::kNone) && d_.client.lends(lock.family()) &&
         rt::now() < d_.membership.deadline();
}

meta::LoanReply Lender::lend(const peer::PeerId& borrower, const meta::LoanRequest& request) {
  meta::Loans loans = request.loans;
  const auto has_mode = [&](LockMode mode) {
    return std::ranges::find(loans, mode, &meta::Loan::mode) != loans.end();
  };
  if (has_mode(LockMode::kNone) || !d_.client.await_lending(request.family)) return {};
  const LockTable::Pin lock(d_.table, request.family);
  const Busy busy(*this, request.family, loans);
  if (!may_lend(*lock)) return {LoanVerdict::kRetry};
  if (loans.empty()) return {LoanVerdict::kDone, serial_};
  if (lock->lending() && lock->lending()->files.size() + loans.size() > kMaxLentFiles) return {};

  if (!recall(*lock, loans, &borrower)) return {};
  d_.steps.await_pause(*lock, loans);
  if (!d_.steps.await(*lock, RecordState::kReleasing) || !may_lend(*lock))
    return {LoanVerdict::kRetry};
  const std::optional<StepNo> step =
      d_.steps.lower(*lock, yield_to(lock->held().files, modes_of(loans)),
                     [&] { note_lent(*lock, borrower, loans); });
  if (!step || !d_.steps.commit(*step)) return {};
  metrics::add(metrics::Counter::kLoansMade, loans.size());
  const std::uint64_t serial = loans.front().serial;
  return {LoanVerdict::kDone, serial, std::move(loans)};
}

void Lender::note_lent(FamilyLock& lock, const peer::PeerId& borrower, meta::Loans& loans) {
  ++serial_;
  for (meta::Loan& loan : loans) {
    loan.serial = serial_;
    loan.state = state_of(lock, loan.index);
    const auto [found, fresh] = lock.begin_lending().files.try_emplace(loan.index);
    LentFile& file = found->second;
    // The borrower may have returned a stronger loan, whose message is still on its way.
    LentFile::Loan& own = file.loans[borrower];
    const bool renewed = own.mode == LockMode::kExclusive;
    loan.mode = stronger(loan.mode, own.mode);
    own = {loan.mode, serial_};
    if (renewed || (!fresh && loan.mode == LockMode::kShared)) continue;
    file.state.clear();
    file.must_read = false;
    file.references = d_.client.references_version(lock.family());
    d_.client.journal(file.journaled, {Ino(lock.family(), loan.index), loan.mode});
  }
}

// Empty unless this node can vouch for the file's records in etcd.
std::string Lender::state_of(const FamilyLock& lock, std::uint32_t index) const {
  const LentFile* file = find_lent(lock, index);
  if (file && (file->must_read || file->references != d_.client.references_version(lock.family())))
    return {};
  if (lock.held().files.at(index) != LockMode::kNone)
    return d_.client.describe(Ino(lock.family(), index));
  return file ? file->state : std::string();
}

bool Lender::recall(FamilyLock& lock, const meta::Loans& wanted, const peer::PeerId* exempt) {
  std::map<peer::PeerId, meta::Loans> recalls;
  for (const meta::Loan& want : wanted) {
    const LentFile* file = find_lent(lock, want.index);
    if (!file) continue;
    for (const auto& [borrower, loan] : file->loans)
      if ((!exempt || borrower != *exempt) && !meta::compatible(loan.mode, want.mode))
        recalls[borrower].push_back({want.index, yield_to(loan.mode, want.mode), loan.serial});
  }
  struct Progress {
    std::size_t running = 0;
    bool failed = false;
  };
  const auto progress = std::make_shared<Progress>(Progress{recalls.size()});
  for (const auto& recall : recalls)
    d_.lifecycle.spawn([this, progress, family = lock.family(), recall] {
      if (!recall_from(family, recall.first, recall.second)) progress->failed = true;
      progress->running--;
      changed_.notify_all();
    });
  changed_.wait([&] { return progress->running == 0; });
  return !progress->failed && settle(lock, wanted);
}

bool Lender::recall_from(Family family, const peer::PeerId& borrower, const meta::Loans& loans) {
  metrics::add(metrics::Counter::kLoansRecalled, loans.size());
  const meta::LoanReply reply =
      d_.client.send(borrower, {meta::LoanRequest::Kind::kRecall, family, loans});
  const auto answers = [](const meta::Loan& asked, const meta::Loan& kept) {
    return kept.index == asked.index && kept.serial == asked.serial && kept.mode <= asked.mode;
  };
  if (reply.verdict != LoanVerdict::kDone || !std::ranges::equal(loans, reply.loans, answers))
    return false;
  if (FamilyLock* lock = d_.table.find(family)) note_returned(*lock, borrower, reply.loans);
  return true;
}

// A late message names a serial number that a later loan of the file does not have.
void Lender::note_returned(FamilyLock& lock, const peer::PeerId& borrower,
                           const meta::Loans& returned) {
  for (const meta::Loan& kept : returned) {
    LentFile* file = find_lent(lock, kept.index);
    if (!file) continue;
    const auto loan = file->loans.find(borrower);
    if (loan == file->loans.end() || loan->second.serial != kept.serial ||
        loan->second.mode <= kept.mode)
      continue;
    if (loan->second.mode == LockMode::kExclusive) file->state = kept.state;
    file->must_read = file->must_read || kept.state.empty();
    loan->second.mode = kept.mode;
    if (kept.mode == LockMode::kNone) file->loans.erase(loan);
  }
}

bool Lender::settle(FamilyLock& lock, const meta::Loans& files) {
  const auto gains = [&](const meta::Loan& loan) {
    const LentFile* file = find_lent(lock, loan.index);
    return file && file->left() > lock.held().files.at(loan.index);
  };
  if (std::ranges::none_of(files, gains)) return true;
  if (!d_.steps.await(lock, RecordState::kAcquiring)) return false;
  meta::Loans gained;
  for (const meta::Loan& loan : files)
    if (gains(loan))
      gained.push_back({.index = loan.index,
                        .mode = find_lent(lock, loan.index)->left(),
                        .state = state_of(lock, loan.index)});
  return gained.empty() || d_.steps.raise(lock, gained, StepNo{}, [&] {
    auto& lent = lock.lending()->files;
    for (const meta::Loan& loan : gained) {
      if (loan.mode == LockMode::kExclusive)
        lent.erase(loan.index);
      else
        d_.client.journal(lent.at(loan.index).journaled,
                          {Ino(lock.family(), loan.index), LockMode::kShared});
    }
    if (lent.empty()) lock.end_lending();
  });
}

meta::LoanReply Lender::take_back(const peer::PeerId& borrower, const meta::LoanRequest& request) {
  const LockTable::Pin lock(d_.table, request.family);
  note_returned(*lock, borrower, request.loans);
  (void)settle(*lock, request.loans);  // or later, when the files are needed
  return {LoanVerdict::kDone};
}

void Lender::reclaim(FamilyLock& lock, const FileModes& needed) {
  meta::Loans wanted;
  for (const auto& [index, file] : lock.lending()->files)
    if (const LockMode mode = needed.at(index);
        mode != LockMode::kNone && wanted.size() < meta::kMaxLoansPerMessage)
      wanted.push_back({.index = index, .mode = mode});
  const Busy busy(*this, lock.family(), wanted);
  if (wanted.empty() || !recall(lock, wanted, nullptr)) end(lock);
}

void Lender::end(FamilyLock& lock) {
  if (!d_.steps.await(lock, RecordState::kReleasing) || !lock.lending()) return;
  const LockModes held = lock.held();
  const LockModes keep = d_.locks.choose_keep(lock.family(), held, held, {}, /*spread=*/false);
  if (const std::optional<StepNo> step = d_.releaser.release(lock, intersect(keep, held)))
    d_.releaser.commit_now(*step);
}

}  // namespace etcfs::cluster::locks
