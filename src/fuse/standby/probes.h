// The requests by which df(1) and stat(1) probe a mount point. They are answered in every state,
// from a summary while there is no Filesystem to ask.
#pragma once

#include <optional>
#include <string>

#include "base/memory_file.h"
#include "fs/types.h"

struct fuse_in_header;

namespace etcfs::fuse {

bool is_probe(const fuse_in_header& request);

struct ProbeReply {
  int error = 0;
  std::string payload;
};
// Absent if the request is no probe or the summary lacks its answer.
std::optional<ProbeReply> reply_to_probe(const fuse_in_header& request,
                                         const fs::MountSummary& summary);

// For the next serving process. The journal has no room for the ACL itself.
void store_summary(MemoryFile& journal, const fs::MountSummary& summary);
std::optional<fs::MountSummary> load_summary(const MemoryFile& journal);

}  // namespace etcfs::fuse
