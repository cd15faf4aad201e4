// ForwardedChanges: the changes that this node has executed for other nodes and that have yet to
// commit (docs/architecture/forwarding.md). After a fence their senders execute them again, so no
// local program may see them before. Only members that say so block.
#pragma once

#include <algorithm>
#include <functional>
#include <list>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "fs/cache/inode_state.h"
#include "rt/rt.h"

namespace etcfs::fs {

class ForwardedChanges {
 public:
  // What a change of names alters in the directory's attributes, and the step that has stored it.
  struct Times {
    static Times of(const InodeState& dir) {
      return {dir.rec().mtime, dir.rec().ctime, dir.rec().nlink, dir.stored_by()};
    }
    WallTime mtime, ctime;
    std::uint32_t nlink = 0;
    StepNo step;
  };
  struct Change {
    Family family;
    std::vector<Ino> files;  // with the directory if it is made or removed, or gets attributes
    std::vector<std::string> names;
    Times before{};  // of the directory, if there are names
    StepNo step{};   // the same
    bool admits_truncate = false;
  };

  // Begins without blocking after the change, and lasts until it has committed.
  class Scope {
   public:
    Scope(ForwardedChanges& owner, Change change)
        : owner_(owner), change_(owner.changes_.insert(owner.changes_.end(), std::move(change))) {}
    ~Scope() {
      owner_.changes_.erase(change_);
      owner_.changed_.notify_all();
    }
    Scope(const Scope&) = delete;

    // For a write that no longer waits for its commit, but still for the kernel.
    void admit_truncate() {
      change_->admits_truncate = true;
      owner_.changed_.notify_all();
    }

   private:
    ForwardedChanges& owner_;
    const std::list<Change>::iterator change_;
  };

  bool affect(Family family) const {
    return any_of(family, [](const Change&) { return true; });
  }
  bool affect(Ino file, bool truncates) const {
    return any_of(file.family(), [&](const Change& c) {
      return !(truncates && c.admits_truncate) && std::ranges::count(c.files, file) > 0;
    });
  }
  bool affect(Family directory, std::string_view name) const {
    return any_of(directory,
                  [name](const Change& c) { return std::ranges::count(c.names, name) > 0; });
  }

  // The directory's times without the forwarded changes after step `committed` that no local change
  // has followed. Their senders still wait, so they may take effect later than this moment.
  Times visible_times(const InodeState& dir, StepNo committed) const {
    Times times = Times::of(dir);
    for (auto it = changes_.rbegin(); it != changes_.rend() && times.step > committed; ++it)
      if (it->family == dir.ino.family() && it->step == times.step) times = it->before;
    return times;
  }

  // For a local operation: blocks until `done`, but only briefly. It keeps new changes back.
  void await(Family family, const std::function<bool()>& done) {
    struct Waiting {  // also when this fiber is unwound
      ForwardedChanges& owner;
      std::multiset<Family>::iterator entry;
      ~Waiting() {
        owner.waiting_.erase(entry);
        owner.changed_.notify_all();
      }
    } waiting{*this, waiting_.insert(family)};
    changed_.wait_until(rt::now() + kPatience, done);
  }
  // Precedes a forwarded change. Blocks briefly while local operations wait.
  void yield_to_local(Family family) {
    if (!waiting_.contains(family)) return;
    changed_.wait_until(rt::now() + kPatience, [&] { return !waiting_.contains(family); });
  }

 private:
  static constexpr Nanos kPatience = 50ms;

  template <class Predicate>
  bool any_of(Family family, Predicate predicate) const {
    return std::ranges::any_of(changes_, [&](const Change& change) {
      return change.family == family && predicate(change);
    });
  }

  std::list<Change> changes_;  // in the order of their steps
  std::multiset<Family> waiting_;
  rt::Condition changed_;
};

}  // namespace etcfs::fs
