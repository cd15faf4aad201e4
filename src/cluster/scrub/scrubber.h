// Scrubber: decides when this node runs a scrub pass. See docs/architecture/scrubber.md.
#pragma once

#include <functional>
#include <memory>
#include <set>

#include "block/space.h"
#include "cluster/membership.h"
#include "cluster/scrub/options.h"
#include "meta/recovering_watch.h"
#include "meta/schema/scrub.h"

namespace etcfs::cluster::scrub {

struct Deps {
  meta::Kv& kv;
  const meta::Keys& keys;
  const meta::Guard& guard;
  meta::CommitStream& stream;
  Membership& membership;
  block::Space& space;
  block::Device& device;
  std::function<void(Ino)> reclaim_orphan;  // must not block
  std::function<bool()> read_only;          // may be null
  RepairManifest repair_manifest;           // may be null
};

class Scrubber {
 public:
  Scrubber(Deps deps, Options options);  // starts the fibers
  ~Scrubber();
  Scrubber(const Scrubber&) = delete;
  Scrubber& operator=(const Scrubber&) = delete;

  // Blocks until a device request or an arena request of the pass has ended.
  void stop();

 private:
  void run();
  Result<void> refresh();
  void record_changed(bool changed);
  Time next_turn() const;
  bool data_is_due() const;
  void take_turn();
  void quarantine_loop();

  const Deps deps_;
  const Options options_;
  meta::ScrubState state_;
  const Time started_ = rt::now();
  Time changed_at_ = started_;  // when this node saw the state change
  Time retry_at_{};
  bool stale_ = true;
  std::set<ArenaNo> unsafe_;  // arenas that are still to be quarantined
  rt::Condition wake_;
  rt::Gate busy_;
  meta::RecoveringWatch watch_;
  rt::Group group_{rt::Runtime::current(), "scrubber"};
};

}  // namespace etcfs::cluster::scrub
