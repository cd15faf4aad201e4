// LoanAgent: connects the lock service's loans with the services, the cache, the journal and the
// channel (docs/architecture/loans.md).
#pragma once

#include "cluster/loan_client.h"
#include "fs/advisory/advisory.h"
#include "fs/forward/services.h"

namespace etcfs::fs::forward {

class LoanAgent final : public cluster::LoanClient {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::CommitStream& stream;
    peer::Channel& channel;
    MemoryFile* memory;  // may be null
    const FileIo& io;
    const LeaseMonitor& lease;
    const MetadataCache& cache;
    OpenFileTable& opens;
    const Advisory& advisory;
    Routes& routes;
    Services& services;
  };
  explicit LoanAgent(const Deps& deps) : d_(deps) {}

  std::optional<peer::PeerId> lender_of(Family family) const override;
  bool await_lending(Family family) override { return d_.services.await_tenure(family) != 0; }
  bool lends(Family family) const override { return d_.services.has_tenure(family); }
  meta::LoanReply send(const peer::PeerId& to, const meta::LoanRequest& request) override;
  Use use_of(Ino file) const override;
  std::string describe(Ino ino) const override;
  cluster::GrantData data_of(Family family, const meta::Loans& loans) const override;
  std::uint64_t references_version(Family family) const override;
  void journal(Kept& record, const cluster::JournaledLoan& loan) override;
  void commit_journal() override;

 private:
  const Deps d_;
};

}  // namespace etcfs::fs::forward
