// The loans of one family, on the lender and on a borrower (docs/architecture/loans.md).
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "cluster/loan_client.h"

namespace etcfs::cluster::locks {

// A file that the lender does not hold exclusively, although its record in etcd says so.
struct LentFile {
  struct Loan {
    LockMode mode = LockMode::kNone;
    std::uint64_t serial = 0;
  };
  // What the loans leave to the lender.
  LockMode left() const {
    LockMode most = LockMode::kExclusive;
    for (const auto& [borrower, loan] : loans)
      most = weaker(most, loan.mode == LockMode::kShared ? LockMode::kShared : LockMode::kNone);
    return most;
  }

  std::map<peer::PeerId, Loan> loans;
  std::string state;             // from the last exclusive borrower
  bool must_read = false;        // a borrower has returned the file without a state
  std::uint64_t references = 0;  // LoanClient::references_version() when `state` became unknown
  Kept journaled;
};

struct Lending {
  std::map<std::uint32_t, LentFile> files;  // by index; never empty
};

struct BorrowedFile {
  std::uint64_t serial = 0;
  Time since{};
  Kept journaled;
};

// Lasts as long as the node's borrower's record.
struct Borrowing {
  std::optional<peer::PeerId> lender;  // empty if a previous process has borrowed the files
  std::uint64_t id = 0;
  std::uint64_t received = 0;  // the lender's latest serial number that has arrived
  StepNo returned_by;          // the changes of all returned files precede this step
  Time last_loan{};
  std::map<std::uint32_t, BorrowedFile> files;  // by index
};

// The loans of a previous process, until this one has adopted the family's record.
class InheritedLoans {
 public:
  void add(const JournaledLoan& loan, LoanClient& client) {
    Entry& entry = families_[loan.file.family()][loan.file.index()];
    if (entry.loan.mode >= loan.mode) return;
    entry.loan = loan;
    client.journal(entry.journaled, loan);
  }
  bool contains(Family family) const { return families_.contains(family); }
  FileModes files(Family family, bool borrowed) const {
    const auto found = families_.find(family);
    if (found == families_.end()) return {};
    std::vector<FileRange> ranges;
    for (const auto& [index, entry] : found->second)
      if (entry.loan.borrowed == borrowed) ranges.push_back({index, index, entry.loan.mode});
    return FileModes::of(ranges);
  }
  void forget(Family family) { families_.erase(family); }

 private:
  struct Entry {
    JournaledLoan loan;
    Kept journaled;
  };
  std::map<Family, std::map<std::uint32_t, Entry>> families_;
};

}  // namespace etcfs::cluster::locks
