// FamilyState: what this node knows of one family. It exists only while some part of the family's
// lock is held. Each part keeps its state private, and none of their members blocks unless it says
// so.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "cluster/lock_client.h"
#include "fs/cache/directory.h"
#include "fs/cache/file_table.h"
#include "fs/cache/forwarding/committed_view.h"
#include "fs/cache/kernel_marks.h"
#include "rt/rt.h"

namespace etcfs::fs {

using cluster::FileModes;
using cluster::LockMode;
using cluster::LockModes;
using cluster::LockRelease;

// What etcd says of other nodes' use of the locked files. Under the lock, only a sender can add to
// it.
class PeerRecords {
 public:
  using Holder = std::pair<Ino, NodeName>;

  // Open references of current epochs.
  void add_open(Holder holder, Epoch epoch) { opens_.emplace(std::move(holder), epoch); }
  bool has_opens() const { return !opens_.empty(); }
  bool is_open(Ino file) const {
    const auto it = opens_.lower_bound({file, NodeName()});
    return it != opens_.end() && it->first.first == file;
  }
  template <class Visit>
  void for_each_open(Ino file, Visit visit) const {
    for (auto it = opens_.lower_bound({file, NodeName()});
         it != opens_.end() && it->first.first == file; ++it)
      visit(it->first.second, it->second);
  }
  template <class Ended>
  void erase_opens(Ended ended) {
    std::erase_if(opens_, [&](const auto& open) { return ended(open.first, open.second); });
  }

  // Records an open reference that was stored after the grant, which only a sender does.
  void replace_open(Holder holder, Epoch epoch) {
    opens_.insert_or_assign(std::move(holder), epoch);
    ++unlocked_opens_;
  }
  std::uint64_t unlocked_opens() const { return unlocked_opens_; }  // how many there have been

  // The nodes that are registered to forward operations. They may use any file of the family.
  struct Sender {
    Epoch epoch;
    std::uint64_t noted = 0;  // see next_generation()
  };
  const std::map<NodeName, Sender>& senders() const { return senders_; }
  void add_sender(const NodeName& node, Epoch epoch) {
    Sender& sender = senders_[node];
    sender = {std::max(sender.epoch, epoch), next_generation()};
  }
  template <class Ended>
  void erase_senders(Ended ended) {
    std::erase_if(senders_, [&](const auto& sender) { return ended(sender.first, sender.second); });
  }

  // The values of open references that witness an ended epoch's advisory locks.
  void add_witness(Holder holder, std::string value) {
    witnesses_.emplace(std::move(holder), std::move(value));
  }
  std::vector<std::pair<NodeName, std::string>> take_witnesses(Ino file);

  // The files whose advisory locks are stored in etcd.
  void add_lock_list(Ino file) { lock_lists_.insert(file); }
  bool has_lock_list(Ino file) const { return lock_lists_.contains(file); }
  bool erase_lock_list(Ino file) { return lock_lists_.erase(file) > 0; }

  // Whether the file has an open reference, a witness or a stored list.
  bool has_any(Ino file) const {
    const auto witness = witnesses_.lower_bound({file, NodeName()});
    return is_open(file) || has_lock_list(file) ||
           (witness != witnesses_.end() && witness->first.first == file);
  }
  template <class Which>
  void forget(Which which) {
    std::erase_if(opens_, [&](const auto& open) { return which(open.first.first); });
    std::erase_if(witnesses_, [&](const auto& witness) { return which(witness.first.first); });
    std::erase_if(lock_lists_, which);
  }

 private:
  std::map<Holder, Epoch> opens_;
  std::map<NodeName, Sender> senders_;
  std::map<Holder, std::string> witnesses_;
  std::set<Ino> lock_lists_;
  std::uint64_t unlocked_opens_ = 0;
};

// The unused indices of the family, for the directory whose files are created in it. An index is
// given out only below a limit that has committed, or that a lost step would take away together
// with the directory. No number is therefore given twice.
class FileNumbers {
 public:
  bool known() const { return next_ != 0; }
  std::uint32_t next() const { return next_; }
  bool available() const { return next_ < limit_; }
  std::uint32_t take() { return next_++; }

  void resume_at(std::uint32_t stored_limit) { next_ = limit_ = stored_limit; }
  void raise_limit(std::uint32_t committed) { limit_ = std::max(limit_, committed); }
  // The previous holder has left the indices from `first` to the limit to this node.
  void use_reserved(std::uint32_t first);
  void forget() { resume_at(0); }

 private:
  std::uint32_t next_ = 0, limit_ = 0;
};

// The operations that use the family's inodes across blocking calls. See Pin.
class FamilyPins {
 public:
  bool any() const { return count_ > 0; }
  // Blocks until the deadline or `done`, which is evaluated whenever a pin ends.
  template <class Done>
  bool wait_until(Time deadline, Done done) {
    return dropped_.wait_until(deadline, done);
  }

 private:
  friend class MetadataCache;
  unsigned count_ = 0;
  rt::Condition dropped_;
};

// How the family was used lately. Eviction and prefetching depend on it; correctness does not.
class AccessHistory {
 public:
  void note_used() { last_used_ = rt::now(); }
  Time last_used() const { return last_used_; }
  void note_listed() { listed_at_ = rt::now(); }  // a part of the directory
  Time listed_at() const { return listed_at_; }
  void note_sorted() { sorted_at_ = rt::now(); }  // a paged directory is listed by cookie
  Time sorted_at() const { return sorted_at_; }
  // A small file is read from the device. True if that continues a traversal of the directory.
  bool note_small_read() {
    return rt::now() <= std::max(listed_at_, std::exchange(small_read_at_, rt::now())) + 1s;
  }

  // Each of these returns true once per event.
  bool mark_prefetched() { return !std::exchange(prefetched_, true); }
  bool take_prefetched() { return std::exchange(prefetched_, false); }
  void note_handed_over() { handed_over_ = true; }  // the lock came from another node
  bool take_handed_over() { return std::exchange(handed_over_, false); }
  bool begin_walk(const Directory& names) {
    return std::exchange(walked_, names.generation()) != names.generation();
  }

 private:
  Time last_used_{}, listed_at_{}, small_read_at_{}, sorted_at_ = Time::min();
  std::uint64_t walked_ = 0;  // the generation of the directory
  bool prefetched_ = false, handed_over_ = false;
};

struct FamilyState {
  explicit FamilyState(Family f) : family(f) {}

  const InodeRef& dir() const { return names.inode(); }
  // The directory's new files get their numbers from this family.
  bool allocates_here() const { return dir() && dir()->rec().birth_family == family; }

  const Family family;
  Directory names;
  FileTable files;
  PeerRecords peers;
  FileNumbers numbers;
  FamilyPins pins;
  AccessHistory history;
  FamilyMarks kernel;
  std::unique_ptr<CommittedView> committed;  // only while other nodes read through this one
};

}  // namespace etcfs::fs
