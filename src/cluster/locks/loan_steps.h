// LoanSteps: what a lender and a borrower both do to move a file's lock without a change of their
// records in etcd (docs/architecture/loans.md).
#pragma once

#include <functional>
#include <optional>

#include "cluster/locks/release.h"

namespace etcfs::cluster::locks {

FileModes modes_of(const meta::Loans& loans);
// One loan for each file. Empty if they do not fit into a message.
meta::Loans loans_for(const FileModes& files);

class LoanSteps {
 public:
  struct Deps {
    LockStore& store;
    Releaser& releaser;
    meta::CommitStream& stream;
    const Lifecycle& lifecycle;
    LoanClient& client;
    OnAcquired on_acquired;
    const SharingTuning& tuning;
  };
  explicit LoanSteps(Deps deps) : d_(std::move(deps)) {}

  // Blocks until that change of the pinned lock can begin. False if the service has ended.
  bool await(FamilyLock& lock, RecordState change) const;
  // Gives the local operations on these files a short turn. Blocks.
  void await_pause(FamilyLock& lock, const meta::Loans& files) const;

  // Reduces the held files to `keep`. `note` runs without blocking once they are written back, and
  // while the client still has their state. Returns the step that must commit before another node
  // gets them, or nothing after a fence. The lock must be able to begin kReleasing. Blocks.
  std::optional<StepNo> lower(FamilyLock& lock, const FileModes& keep,
                              const std::function<void()>& note);
  // Makes the journal and that step durable. Blocks.
  bool commit(StepNo step);
  bool commit_all() { return commit(d_.stream.last_appended()); }

  // Adds `gained` to the held files. If a state is missing, it reads etcd after step `returned_by`.
  // `note` runs without blocking just before the files become usable. The lock must be able to
  // begin kAcquiring. False if the read has failed. Blocks.
  bool raise(FamilyLock& lock, const meta::Loans& gained, StepNo returned_by,
             const std::function<void()>& note);

 private:
  const Deps d_;
};

}  // namespace etcfs::cluster::locks
