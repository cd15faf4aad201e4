// ForwardingMarks: what the rest of the filesystem must know about forwarded operations
// (docs/architecture/forwarding.md). Unlike a FamilyState, the marks do not depend on a lock. Only
// fs/forward changes them. No member blocks.
#pragma once

#include <set>

#include "base/ids.h"

namespace etcfs::fs {

class ForwardingMarks {
 public:
  // Stands for every family: a restarted process does not know where it had sent requests.
  static constexpr Family kAnyFamily = kRenameFamily;

  // This node executes other nodes' operations there, so its kernel must cache no names, attributes
  // or listings.
  bool is_served(Family f) const { return !served_.empty() && served_.contains(f); }
  void begin_service(Family f) { served_.insert(f); }
  void end_service(Family f) { served_.erase(served_.find(f)); }

  // A request that holds the kernel's lock on the directory waits for another node.
  class Change {
   public:
    Change(ForwardingMarks& marks, Family f) : marks_(marks), entry_(marks.changing_.insert(f)) {}
    ~Change() { marks_.changing_.erase(entry_); }
    Change(const Change&) = delete;

   private:
    ForwardingMarks& marks_;
    const std::multiset<Family>::iterator entry_;
  };
  bool is_changing(Family f) const { return changing_.contains(f); }

  // A reply that is on its way to this node may name any file of the family.
  bool expects_entry(Family f) const {
    return !expected_.empty() && (expected_.contains(f) || expected_.contains(kAnyFamily));
  }
  void begin_expecting(Family f) { expected_.insert(f); }
  void end_expecting(Family f) { expected_.erase(expected_.find(f)); }

  // This node's registration keeps the file alive, and will retain it when it ends.
  bool is_registered(Ino file) const { return registered_.contains(file); }
  void note_registered(Ino file) { registered_.insert(file); }
  void forget_registered(Ino file) { registered_.erase(file); }

 private:
  std::multiset<Family> served_, changing_;
  std::multiset<Family> expected_;
  std::set<Ino> registered_;
};

}  // namespace etcfs::fs
