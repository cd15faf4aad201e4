// QueryResponder: tells another node the attributes of files whose release would empty this node's
// page cache (docs/architecture/family-locks.md, "Queries").
//
// The answer is the state at a moment after the query arrived, and it commits after that state is
// durable. Stores through mappings change no attribute until their writeback, so the pages can
// stay.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"

namespace etcfs::fs {

class QueryResponder {
 public:
  struct Deps {
    const KernelCoherence& kernel;
    FileIo& io;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    const cluster::SharingTuning& tuning;
  };
  explicit QueryResponder(const Deps& deps) : d_(deps) {}

  // See cluster::LockClient::answer_query().
  std::string answer(Family f, const FileModes& files);

 private:
  struct Answers {
    Time since{};
    std::uint64_t count = 0;
  };

  std::vector<InodeRef> cached_files(Family f, const FileModes& files) const;
  bool store(const InodeRef& file);
  bool take_answer(const InodeState& file);
  meta::Inode describe(const InodeState& file) const;

  const Deps d_;
  std::map<Ino, Answers> answers_;
};

}  // namespace etcfs::fs
