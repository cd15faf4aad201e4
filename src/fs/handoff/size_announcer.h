// SizeAnnouncer tells the nodes that have a file open that it has grown
// (docs/architecture/kernel-caches.md#file-size).
//
// Their kernels end sendfile, splice, copy_file_range, asynchronous reads and page faults at the
// cached size, without a request. Nothing else depends on an announcement, so one may be lost.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "peer/channel.h"

namespace etcfs::fs {

class SizeAnnouncer {
 public:
  struct Deps {
    KernelCoherence& kernel;
    peer::Channel& channel;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    const OpenFileTable& opens;
  };
  explicit SizeAnnouncer(const Deps& deps) : d_(deps) {}
  void start();
  void stop();  // blocks

  // Under the pin of the change. Does not block.
  void note_growth(const InodeState& file);
  // Precedes the reply, without a pin: a reader may need the lock before it can learn the size.
  // Blocks only if is_due().
  void announce(Ino file);
  bool is_due(Ino file) const;

 private:
  struct File {
    std::uint64_t locked_at = 0;        // see next_generation()
    std::set<peer::PeerId> no_readers;  // an open for reading would move the lock
    bool announced = false;             // since the lock has last moved
    std::optional<Attr> unsent;
    std::vector<peer::PeerId> nodes;
    Time grown_at{};
  };

  void send(Ino ino);
  void run();
  std::string receive(const peer::Request& request);

  const Deps d_;
  std::map<Ino, File> files_;
  std::set<NodeName> silent_;  // they did not answer, and are asked again once they are connected
  Time spent_until_{};         // the time for waiting writers is used up to here
  bool running_ = false;
};

}  // namespace etcfs::fs
