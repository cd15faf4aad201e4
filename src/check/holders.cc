// Holders: whatever is held is held by a node under an epoch that the node has or had; and at any
// revision the locks of current epochs exclude each other as they should (I3). Records of dead
// epochs are void and may stand until somebody removes them.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <set>

#include "check/check.h"
#include "meta/schema/released_locks.h"

namespace etcfs::check {
namespace {

class Holders {
 public:
  Holders(const Image& image, Findings& out) : image_(image), keys_(image.keys), out_(out) {}

  void check() {
    for (const Holder& lock : image_.locks)
      check_epoch(keys_.lock(lock.key.family, lock.key.node, lock.key.epoch), lock.key.node,
                  lock.key.epoch);
    for (const Holder& want : image_.wants)
      check_epoch(keys_.want(want.key.family, want.key.node, want.key.epoch), want.key.node,
                  want.key.epoch);
    for (const auto& [key, epoch] : image_.holds) {
      check_epoch(keys_.hold(key.ino, key.node), key.node, epoch);
      // A sender's registration may outlast its directory.
      if (!key.ino.is_directory())
        check_inode(keys_.hold(key.ino, key.node), key.ino, key.node, epoch);
    }
    for (const auto& [ino, locks] : image_.plocks) check_advisory(ino, locks);
    for (const meta::TenureKey& key : image_.tenures)
      check_epoch(meta::tenure_key(keys_, key), key.node, key.epoch);
    for (const auto& [n, arena] : image_.arenas)
      if (!arena.owner.empty()) check_epoch(keys_.arena(n), arena.owner, arena.owner_epoch);
    for (const auto& [node, want] : image_.space_wants)
      check_epoch(keys_.space_want(node), node, want.epoch);
    for (const auto& [node, answer] : image_.space_answers)
      check_epoch(keys_.space_answer(node), node, answer.epoch);
    for (const auto& [node, beat] : image_.beats) check_epoch(keys_.beat(node), node, beat.epoch);
    for (const auto& [node, live] : image_.lives) check_epoch(keys_.live(node), node, live.epoch);
    for (const auto& [node, step] : image_.seqs)
      if (!image_.epochs.contains(node) && !image_.broken.contains(keys_.epoch(node)))
        report(Code::kEpochUnknown, keys_.seq(node), "the node has no epoch");
    check_conflicts();
    check_volume_records();
  }

 private:
  // No node takes over such a job, or stops waiting for such an allowance.
  void check_volume_records() {
    const meta::VolumeKeys keys(keys_);
    for (const auto& [name, job] : image_.volume_records.jobs)
      check_epoch(keys.job(name.first, name.second), job.owner, job.owner_epoch);
    for (const auto& [id, list] : image_.volume_records.quotas)
      for (const QuotaRecord& record : list)
        if (!record.key.node.empty())
          check_epoch(key_of(keys, record), record.key.node, record.key.epoch);
    for (const auto& [id, records] : image_.owner_records)
      for (const auto& [key, share] : records.shares)
        if (!share.key.node.empty()) check_epoch(key, share.key.node, share.key.epoch);
  }

  void report(Code code, std::string key, std::string message) {
    out_.push_back({code, std::move(key), std::move(message)});
  }
  bool current(const NodeName& node, Epoch epoch) const {
    auto it = image_.epochs.find(node);
    return it != image_.epochs.end() && it->second == epoch;
  }

  void check_epoch(std::string key, const NodeName& node, Epoch epoch) {
    auto it = image_.epochs.find(node);
    if (it == image_.epochs.end()) {
      if (meta::valid_node_name(node) && image_.broken.contains(keys_.epoch(node))) return;
      report(Code::kEpochUnknown, std::move(key),
             fmt::format("epoch {} of node '{}', which never had one", epoch.v, printable(node)));
    } else if (epoch == Epoch{} || epoch > it->second) {
      report(Code::kEpochUnknown, std::move(key),
             fmt::format("epoch {} of node '{}', which is at {}", epoch.v, node, it->second.v));
    }
  }
  void check_inode(std::string key, Ino ino, const NodeName& node, Epoch epoch) {
    if (current(node, epoch) && !image_.inodes.contains(ino) &&
        !image_.broken.contains(keys_.inode(ino)))
      report(Code::kHoldWithoutInode, std::move(key),
             fmt::format("there is no inode {:016x}", ino.v));
  }

  void check_advisory(Ino ino, const meta::AdvisoryLocks& locks) {
    if (locks.master)
      check_epoch(keys_.plock(ino), locks.master->tenure.node, locks.master->tenure.epoch);
    for (const auto* list : {&locks.held, &locks.waiting}) {
      std::set<std::pair<NodeName, Epoch>> seen;
      for (const meta::AdvisoryLock& lock : *list) {
        if (!seen.emplace(lock.node, lock.epoch).second) continue;
        check_epoch(keys_.plock(ino), lock.node, lock.epoch);
        if (!meta::in_snapshots(ino)) check_inode(keys_.plock(ino), ino, lock.node, lock.epoch);
      }
    }
    for (std::size_t i = 0; i < locks.held.size(); ++i)
      for (std::size_t j = 0; j < i; ++j)
        if (advisory_conflict(locks.held[j], locks.held[i])) {
          report(
              Code::kAdvisoryConflict, keys_.plock(ino),
              fmt::format("'{}' and '{}' both have byte {}", locks.held[j].node, locks.held[i].node,
                          std::max(locks.held[j].start, locks.held[i].start)));
          return;
        }
  }
  bool advisory_conflict(const meta::AdvisoryLock& a, const meta::AdvisoryLock& b) const {
    if (a.flock != b.flock || a.start > b.end || b.start > a.end) return false;
    if (!current(a.node, a.epoch) || !current(b.node, b.epoch)) return false;
    if (meta::released_beside_own(a, b)) return false;
    const bool same_owner = a.node == b.node && a.owner == b.owner;
    return same_owner || a.exclusive || b.exclusive;  // an owner has a byte once
  }

  void check_conflicts() {
    auto begin = image_.locks.begin();
    while (begin != image_.locks.end()) {
      auto end = begin;
      while (end != image_.locks.end() && end->key.family == begin->key.family) ++end;
      std::vector<const Holder*> holders;
      for (auto it = begin; it != end; ++it)
        if (current(it->key.node, it->key.epoch) && !it->record.borrower) holders.push_back(&*it);
      for (std::size_t i = 0; i < holders.size(); ++i)
        for (std::size_t j = 0; j < i; ++j) check_pair(*holders[j], *holders[i]);
      begin = end;
    }
  }
  void check_pair(const Holder& a, const Holder& b) {
    if (a.key.node == b.key.node) return;  // what was granted to it beside its own record
    const std::string key = keys_.lock(b.key.family, b.key.node, b.key.epoch);
    if (!meta::compatible(a.record.names, b.record.names))
      report(Code::kLockConflict, key,
             fmt::format("names {}, '{}' has {}", mode(b.record.names), a.key.node,
                         mode(a.record.names)));
    for (const meta::FileRange& r : a.record.files)
      for (const meta::FileRange& s : b.record.files)
        if (r.first <= s.last && s.first <= r.last && !meta::compatible(r.mode, s.mode)) {
          report(Code::kLockConflict, key,
                 fmt::format("files {} to {} {}, '{}' has {} to {} {}", s.first, s.last,
                             mode(s.mode), a.key.node, r.first, r.last, mode(r.mode)));
          return;
        }
  }
  static std::string_view mode(meta::LockMode m) {
    return m == meta::LockMode::kExclusive ? "exclusive"
                                           : (m == meta::LockMode::kShared ? "shared" : "none");
  }

  const Image& image_;
  const meta::Keys& keys_;
  Findings& out_;
};

}  // namespace

void check_holders(const Image& image, Findings& out) { Holders(image, out).check(); }

}  // namespace etcfs::check
