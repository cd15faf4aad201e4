// LeaseGiver: adds attribute leases to the replies of the serving node
// (docs/architecture/forwarding.md). A lease shows committed state. It ends before the next commit
// is acknowledged, so it costs a forwarded change nothing.
#pragma once

#include "fs/file/file_io.h"
#include "fs/forward/services.h"

namespace etcfs::fs::forward {

class LeaseGiver {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    const cluster::SharingTuning& tuning;
    const FileIo& io;
    MetadataCache& cache;
    const OpenFileTable& opens;
    const Services& services;
  };
  explicit LeaseGiver(const Deps& deps) : d_(deps) {}

  // The request has arrived at `arrival`. Does not block.
  void add(const NodeName& sender, const Request& request, Time arrival, Reply& reply);

 private:
  std::optional<meta::AttributeLease> describe(Ino ino) const;
  bool still_names(const Request& lookup, Ino ino) const;

  const Deps d_;
};

}  // namespace etcfs::fs::forward
