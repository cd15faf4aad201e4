// Borrower: gets file locks from the node that serves their family, and gives them back
// (docs/architecture/loans.md).
//
// Its record in etcd keeps every other node from claiming a file of the family. The node has loans
// only while that record exists, and it ends both as soon as any node requests the family.
#pragma once

#include <map>

#include "cluster/locks/loan_steps.h"

namespace etcfs::cluster::locks {

class Borrower {
 public:
  struct Deps {
    LockTable& table;
    LoanSteps& steps;
    Releaser& releaser;
    RecordWriter& writer;
    const RequestMirror& requests;
    const InheritedLoans& inherited;
    Lifecycle& lifecycle;
    LoanClient& client;
    const SharingTuning& tuning;
  };
  explicit Borrower(const Deps& deps) : d_(deps) {}

  enum class Outcome : std::uint8_t { kAcquired, kRetry, kRefused };
  // Takes one step towards the files that the waiters need. One fiber per family calls it. Blocks.
  Outcome attempt(FamilyLock& lock);
  // Gives up all loans and deletes the record. Blocks.
  void end(FamilyLock& lock);
  // Takes over a previous process's record and `files`, until its state is restored.
  void adopt(FamilyLock& lock, const FileModes& files);

  // The handler of the lender's request. Blocks.
  meta::LoanReply on_recall(const peer::PeerId& lender, const meta::LoanRequest& request);

 private:
  Outcome enroll(FamilyLock& lock, const peer::PeerId& lender);
  Outcome borrow(FamilyLock& lock, const meta::Loans& asked);
  Outcome accept(FamilyLock& lock, const meta::LoanReply& reply);
  Borrowing& begin(FamilyLock& lock);
  // Returns idle loans until the borrowing has ended.
  void run(FamilyLock& lock, std::uint64_t id);
  meta::Loans idle_loans(const FamilyLock& lock, bool all) const;
  // Reduces each file to the mode in `kept`, and fills in what the lender must learn. The lock must
  // be able to begin kReleasing. False after a fence.
  bool give_back(FamilyLock& lock, meta::Loans& kept);

  const Deps d_;
  std::uint64_t last_id_ = 0;
  std::map<Family, FileModes> asked_;  // by the requests in flight
};

}  // namespace etcfs::cluster::locks
