// What the lock service needs from its user to lend and borrow file locks
// (docs/architecture/loans.md).
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "base/memory_file.h"
#include "cluster/lock_client.h"
#include "meta/schema/loans.h"
#include "peer/channel.h"

namespace etcfs::cluster {

// A loan as a restarted process finds it in the journal.
struct JournaledLoan {
  Ino file;
  LockMode mode = LockMode::kNone;  // the strongest that a borrower may have
  bool borrowed = false;            // by this node; otherwise it is the lender
};

// Only methods that say so may block.
class LoanClient {
 public:
  virtual ~LoanClient() = default;

  // The node from which this one should borrow the family's files.
  virtual std::optional<peer::PeerId> lender_of(Family family) const = 0;
  // Whether this node should lend them. The first also counts the request, and blocks briefly if
  // the answer is about to become yes.
  virtual bool await_lending(Family family) = 0;
  virtual bool lends(Family family) const = 0;
  // One attempt. Without a reply, the verdict is kRefused. Blocks.
  virtual meta::LoanReply send(const peer::PeerId& to, const meta::LoanRequest& request) = 0;

  struct Use {
    bool open = false;  // by a program
    Time last{};
  };
  virtual Use use_of(Ino file) const = 0;

  // meta::Loan::state for a file that has no unstored change.
  virtual std::string describe(Ino file) const = 0;
  // What a grant would have read for these loans, which all have a state.
  virtual GrantData data_of(Family family, const meta::Loans& loans) const = 0;
  // Changes when this node learns of an open reference that was stored without a lock. An older
  // state may not know of it.
  virtual std::uint64_t references_version(Family family) const = 0;

  virtual void journal(Kept& record, const JournaledLoan& loan) = 0;
  virtual void commit_journal() = 0;
};

}  // namespace etcfs::cluster
