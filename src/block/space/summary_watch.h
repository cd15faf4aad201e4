// SummaryWatch keeps a large ArenaDirectory current while somebody asks for the free space. etcd
// looks at every summary for each refresh, whereas a watch costs only the changes.
#pragma once

#include "block/space/arena_directory.h"
#include "block/space/watch_throttle.h"
#include "meta/recovering_watch.h"

namespace etcfs::block {

class SummaryWatch {
 public:
  SummaryWatch(const SpaceSession& session, ArenaDirectory& directory);

  // The directory is large, and has so much more room that an exact count is needless. May block.
  bool shows_plenty(std::uint64_t blocks);
  Result<SpaceTotals> totals();  // see Space
  void run();                    // until its fiber is killed
  void stop();                   // after that

 private:
  bool worthwhile() const;
  void follow();

  ArenaDirectory& directory_;
  bool following_ = false;
  Time wanted_until_{};
  WatchThrottle throttle_;
  rt::Condition changed_;
  meta::RecoveringWatch watch_;
};

}  // namespace etcfs::block
