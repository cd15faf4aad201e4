// VolumeAccess: which volumes are read-only on this node, and which ones a rollback has replaced.
// AccessFollower keeps it current (docs/architecture/volume-changes.md). No member blocks.
#pragma once

#include <deque>
#include <map>
#include <set>
#include <span>

#include "base/ids.h"
#include "base/result.h"
#include "volume/catalog.h"

namespace etcfs::fs {

class VolumeAccess {
 public:
  enum class State {
    kWritable,
    kClosing,  // only the writeback of mapped pages is accepted
    kReadOnly,
    kReplaced,
  };

  // Counts a change of file data, which may block after its check.
  class Change {
   public:
    Change(VolumeAccess& access, VolumeId volume) : access_(access), volume_(volume) {
      if (volume_ != VolumeId{}) entry_ = access_.changing_.insert(volume_);
    }
    ~Change() {
      if (volume_ != VolumeId{}) access_.changing_.erase(entry_);
    }
    Change(const Change&) = delete;

   private:
    VolumeAccess& access_;
    const VolumeId volume_;
    std::multiset<VolumeId>::iterator entry_;
  };

  State state(VolumeId volume) const {
    const auto found = states_.find(volume);
    return found == states_.end() ? State::kWritable : found->second;
  }
  bool is_changing(VolumeId volume) const { return changing_.contains(volume); }

  Result<void> may_change(VolumeId volume, bool mapped = false) const {
    const State now = state(volume);
    if (now == State::kWritable || (mapped && now == State::kClosing)) return {};
    return now == State::kReplaced ? Reason::kVolumeRemoved : Reason::kVolumeReadOnly;
  }
  // It goes by the number, because the inode may have been deleted.
  Result<void> may_use(Ino ino) const {
    auto range = replaced_.upper_bound(ino.family());
    if (range == replaced_.begin() || (--range)->second.end <= ino.family()) return {};
    return Reason::kVolumeRemoved;
  }

  void set(VolumeId volume, State state);  // a replaced volume stays so
  void add_replaced(VolumeId volume, std::span<const volume::FamilyRange> families);

 private:
  struct Replaced {
    Family end;
    VolumeId volume;
  };

  std::map<VolumeId, State> states_;
  std::multiset<VolumeId> changing_;
  std::map<Family, Replaced> replaced_;  // by the first family
  std::deque<VolumeId> history_;         // of the replaced volumes, oldest first
};

}  // namespace etcfs::fs
