// Lender: lends the files of a family that this node holds whole, and takes them back
// (docs/architecture/loans.md).
//
// A lent file comes back only with its borrower's word. If that is missing, the node rewrites its
// record without the lent files, and acquires them through etcd like any other node.
#pragma once

#include <set>

#include "cluster/locks/loan_steps.h"

namespace etcfs::cluster::locks {

class Lender {
 public:
  struct Deps {
    LockTable& table;
    LoanSteps& steps;
    Releaser& releaser;
    Lifecycle& lifecycle;
    const Membership& membership;
    LockClient& locks;
    LoanClient& client;
    std::uint64_t generation;
  };
  explicit Lender(const Deps& deps) : d_(deps) {}

  // The handlers of a borrower's requests. They block.
  meta::LoanReply lend(const peer::PeerId& borrower, const meta::LoanRequest& request);
  meta::LoanReply take_back(const peer::PeerId& borrower, const meta::LoanRequest& request);

  // For local operations: recalls the loans that conflict with `needed`, or else ends the lending.
  // Blocks.
  void reclaim(FamilyLock& lock, const FileModes& needed);

 private:
  // One loan or recall of a file runs at a time.
  class Busy {
   public:
    Busy(Lender& lender, Family family, const meta::Loans& files);  // blocks
    ~Busy();
    Busy(const Busy&) = delete;

   private:
    Lender& lender_;
    std::vector<Ino> files_;
  };

  bool may_lend(FamilyLock& lock) const;
  // Afterwards no loan but those of `exempt` conflicts with `wanted`. False if that has failed.
  bool recall(FamilyLock& lock, const meta::Loans& wanted, const peer::PeerId* exempt);
  bool recall_from(Family family, const peer::PeerId& borrower, const meta::Loans& loans);
  static void note_returned(FamilyLock& lock, const peer::PeerId& borrower,
                            const meta::Loans& returned);
  // Raises the held modes of these files to what their loans leave.
  bool settle(FamilyLock& lock, const meta::Loans& files);
  std::string state_of(const FamilyLock& lock, std::uint32_t index) const;
  void note_lent(FamilyLock& lock, const peer::PeerId& borrower, meta::Loans& loans);
  void end(FamilyLock& lock);

  const Deps d_;
  std::uint64_t serial_ = d_.generation << 32;
  std::set<Ino> busy_;
  rt::Condition changed_;  // a file is no longer busy, or a recall has ended
};

}  // namespace etcfs::cluster::locks
