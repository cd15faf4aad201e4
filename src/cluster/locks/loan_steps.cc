#include "cluster/locks/loan_steps.h"

#include <algorithm>

namespace etcfs::cluster::locks {
namespace {

constexpr Nanos kLoanTurnPoll = 250us;

}  // namespace

FileModes modes_of(const meta::Loans& loans) {
  std::vector<FileRange> ranges;
  for (const meta::Loan& loan : loans) ranges.push_back({loan.index, loan.index, loan.mode});
  return FileModes::of(ranges);
}

meta::Loans loans_for(const FileModes& files) {
  meta::Loans loans;
  for (const FileRange& range : files.ranges()) {
    if (range.first == 0 || loans.size() + (range.last - range.first) >= meta::kMaxLoansPerMessage)
      return {};
    for (std::uint32_t index = range.first; index <= range.last; ++index)
      loans.push_back({.index = index, .mode = range.mode});
  }
  return loans;
}

bool LoanSteps::await(FamilyLock& lock, RecordState change) const {
  lock.changed().wait([&] { return lock.can_begin(change) || d_.lifecycle.ended(); });
  return !d_.lifecycle.ended();
}

// An open file is given up after a gap in its use, or at the end of a turn.
void LoanSteps::await_pause(FamilyLock& lock, const meta::Loans& files) const {
  const auto in_use = [&](const meta::Loan& loan) {
    if (lock.held().files.at(loan.index) == LockMode::kNone) return false;
    if (lock.turn().reserved() || lock.waiters().is_about_to_use(loan.index)) return true;
    const LoanClient::Use use = d_.client.use_of(Ino(lock.family(), loan.index));
    return use.open && rt::now() < use.last + d_.tuning.idle_gap;
  };
  const Time end = rt::now() + d_.tuning.shortest_turn;
  while (rt::now() < end && std::ranges::any_of(files, in_use)) rt::sleep_for(kLoanTurnPoll);
}

std::optional<StepNo> LoanSteps::lower(FamilyLock& lock, const FileModes& keep,
                                       const std::function<void()>& note) {
  if (keep != lock.held().files) return d_.releaser.lower(lock, {lock.held().names, keep}, note);
  note();
  return d_.stream.last_appended();
}

bool LoanSteps::commit(StepNo step) {
  d_.client.commit_journal();
  return d_.stream.wait_committed(step).has_value();
}

bool LoanSteps::raise(FamilyLock& lock, const meta::Loans& gained, StepNo returned_by,
                      const std::function<void()>& note) {
  const FamilyLock::Change change(lock, RecordState::kAcquiring);
  const LockModes target = merge(lock.held(), {LockMode::kNone, modes_of(gained)});
  GrantData data;
  if (std::ranges::none_of(gained, [](const meta::Loan& loan) { return loan.state.empty(); })) {
    data = d_.client.data_of(lock.family(), gained);
  } else {
    if (!d_.stream.wait_committed(returned_by)) return false;
    LockStore::Reply reply = d_.store.read(lock.family(), lock.held(), target, {});
    if (reply.kind == LockStore::Reply::Kind::kFailed) return false;
    data = std::move(reply.data);
  }
  data.single_files = true;
  note();
  d_.on_acquired(lock, {.modes = target, .data = std::move(data)});
  return true;
}

}  // namespace etcfs::cluster::locks
