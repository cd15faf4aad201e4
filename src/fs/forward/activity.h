// Activity: records how this node uses the families that other nodes use too, for the policy. It
// knows no other family, so a node that works alone pays nothing. No member blocks.
#pragma once

#include <cstdint>
#include <map>
#include <memory>

#include "base/ids.h"
#include "fs/forward/forward_policy.h"

namespace etcfs::fs::forward {

enum class Use : std::uint8_t {
  kRead,
  kChange,
  kBackground,  // a read that is not a program's call, and so is not counted
  // These need a small file's lock, which can be borrowed.
  kFileRead,
  kFileChange,
  kLocal,  // this operation is better off with the family's lock
};

constexpr bool may_forward(Use use) {
  return use == Use::kRead || use == Use::kChange || use == Use::kBackground;
}

class Activity {
  struct Entry {
    Usage usage;
    std::map<std::int32_t, Run> runs;  // by thread
    unsigned running = 0;
    Time needed{};  // the last call of usage()
  };

 public:
  // Covers one operation.
  class Scope {
   public:
    Scope(Activity& activity, Family family, Use use) {
      if (!activity.entries_.empty() && use != Use::kBackground) begin(activity, family, use);
    }
    ~Scope() {
      if (entry_) end();
    }
    Scope(const Scope&) = delete;

   private:
    void begin(Activity& activity, Family family, Use use);
    void end();

    std::shared_ptr<Entry> entry_;
    std::int32_t thread_ = 0;
    bool change_ = false;
  };

  Usage& usage(Family family);  // from now on the family is recorded, for a while
  const Usage* find(Family family) const;
  bool is_running(Family family) const {  // an operation that it counts
    const auto found = entries_.find(family);
    return found != entries_.end() && found->second->running > 0;
  }
  void note_grant(Family family, bool of_directory);
  // A thread that syncs waits for a commit under the lock too, so this counts as a pause.
  void note_sync(Family family);

 private:
  void expire(Time now);

  std::map<Family, std::shared_ptr<Entry>> entries_;
  Time swept_{};
};

}  // namespace etcfs::fs::forward
