// The records of nodes. No node is mounted during a repair, so every lock, request and open
// reference is stale. Epochs only grow, and an arena keeps an owner that may still write to it.
#include <fmt/format.h>

#include "check/repair/draft.h"

namespace etcfs::repair {
namespace {

constexpr Epoch kImplausible{1 << 24};
// A rebuilt epoch exceeds the highest one on record by so much: some leave no record.
constexpr std::uint64_t kEpochGap = 1000;

Epoch stored_epoch(const check::Image& image, const NodeName& node) {
  const auto it = image.epochs.find(node);
  return it == image.epochs.end() ? Epoch{} : it->second;
}

std::string lock_key(const meta::Keys& keys, const meta::Keys::HolderKey& k) {
  return k.serial == 0 ? keys.lock(k.family, k.node, k.epoch)
                       : keys.grant(k.family, k.node, k.epoch, k.serial);
}

// Visits the records that count only during their node's epoch.
void for_each_claim(const check::Image& image,
                    const std::function<void(const std::string&, const NodeName&, Epoch)>& visit) {
  const meta::Keys& keys = image.keys;
  for (const auto& [k, record] : image.locks) visit(lock_key(keys, k), k.node, k.epoch);
  for (const auto& [k, record] : image.wants)
    visit(keys.want(k.family, k.node, k.epoch), k.node, k.epoch);
  for (const auto& [k, epoch] : image.holds) visit(keys.hold(k.ino, k.node), k.node, epoch);
  for (const auto& [ino, locks] : image.plocks) {
    if (locks.master) visit(keys.plock(ino), locks.master->tenure.node, locks.master->tenure.epoch);
    for (const auto* list : {&locks.held, &locks.waiting})
      for (const meta::AdvisoryLock& lock : *list) visit(keys.plock(ino), lock.node, lock.epoch);
  }
  for (const meta::TenureKey& k : image.tenures) visit(meta::tenure_key(keys, k), k.node, k.epoch);
  for (const auto& [node, v] : image.space_wants) visit(keys.space_want(node), node, v.epoch);
  for (const auto& [node, v] : image.space_answers) visit(keys.space_answer(node), node, v.epoch);
  for (const auto& [node, v] : image.lives) visit(keys.live(node), node, v.epoch);
}

class NodePass {
 public:
  NodePass(Draft& draft, const std::set<NodeName>& fenced)
      : draft_(draft), image_(draft.image()), keys_(image_.keys), fenced_(fenced) {}

  Arenas run() {
    for (const auto& [node, highest] : highest_epochs()) {
      fix_epoch(node, highest);
      fix_heartbeat(node);
    }
    remove_claims();
    Arenas arenas = image_.arenas;
    for (auto& [n, arena] : arenas)
      if (!arena.owner.empty() &&
          (fenced_.contains(arena.owner) || !is_past(arena.owner, arena.owner_epoch)))
        arena = {.used_blocks = arena.used_blocks};
    return arenas;
  }

 private:
  std::map<NodeName, Epoch> highest_epochs() const {
    std::map<NodeName, Epoch> highest;
    const auto note = [&](const NodeName& node, Epoch epoch) {
      Epoch& known = highest[node];
      if (epoch < kImplausible) known = std::max(known, epoch);
    };
    for_each_claim(image_, [&](const auto&, const auto& node, Epoch epoch) { note(node, epoch); });
    for (const auto& [n, arena] : image_.arenas)
      if (!arena.owner.empty()) note(arena.owner, arena.owner_epoch);
    for (const auto& [node, beat] : image_.beats) note(node, beat.epoch);
    for (const auto& [node, step] : image_.seqs) note(node, {});
    for (const std::string& key : image_.broken)
      for (const char* kind : {"epoch", "beat"})
        if (const auto node = keys_.parse_node(kind, key)) note(*node, {});
    for (const auto& [node, epoch] : image_.epochs) note(node, {});
    return highest;
  }

  void fix_epoch(const NodeName& node, Epoch highest) {
    Epoch& epoch = epochs_[node] = stored_epoch(image_, node);
    if (epoch == Epoch{} || epoch < highest) {
      epoch.v = highest.v + kEpochGap;
      draft_.report("rebuilt", {}, fmt::format("set the epoch of node '{}' to {}", node, epoch.v));
    } else if ((fenced_.contains(node) || epoch == highest) && epoch.v < UINT64_MAX) {
      ++epoch.v;
    } else {
      return;
    }
    draft_.change(Stage::kNodes, keys_.epoch(node), meta::encode_epoch(epoch));
  }

  void fix_heartbeat(const NodeName& node) {
    if (!image_.beat_revisions.contains(node)) return;
    meta::Beat beat = image_.beats.contains(node) ? image_.beats.at(node) : meta::Beat{};
    if (!fenced_.contains(node) && is_past(node, beat.epoch)) return;
    if (!is_past(node, beat.epoch)) {
      draft_.change(Stage::kNodes, keys_.beat(node), std::nullopt);
    } else {
      beat.ended = true;
      beat.proven_from = Epoch{1};
      draft_.change(Stage::kNodes, keys_.beat(node), encode(beat));
    }
    draft_.change(Stage::kNodes, keys_.fence(node), std::nullopt);
    draft_.report("fenced", {}, fmt::format("record that node '{}' can no longer write", node));
  }

  bool is_past(const NodeName& node, Epoch epoch) const {
    return epoch != Epoch{} && epoch < epochs_.at(node);
  }

  // Valid stale records stay: they may carry write intents that the next node must wait for.
  void remove_claims() {
    std::set<std::string> invalid;
    for_each_claim(image_, [&](const std::string& key, const NodeName& node, Epoch epoch) {
      if (!is_past(node, epoch)) invalid.insert(key);
    });
    for (const auto& [key, record] : image_.locks)
      if (!draft_.is_reserved(key.family)) invalid.insert(lock_key(keys_, key));
    for (const std::string& key : image_.broken)
      for (const char* kind :
           {"lock", "want", "hold", "plock", "tenure", "receipt", "give", "gave", "live", "seq"})
        if (key.starts_with(keys_.all(kind))) invalid.insert(key);
    for (const std::string& key : invalid) {
      draft_.change(Stage::kNodes, key, std::nullopt);
      draft_.report("removed", {}, "remove the invalid record " + check::printable(key));
    }
  }

  Draft& draft_;
  const check::Image& image_;
  const meta::Keys& keys_;
  const std::set<NodeName>& fenced_;
  std::map<NodeName, Epoch> epochs_;  // after the repair
};

}  // namespace

std::set<NodeName> possible_writers(const check::Image& image) {
  std::set<NodeName> nodes;
  for (const auto& [node, revision] : image.beat_revisions)
    if (!image.beats.contains(node) || !image.beats.at(node).ended) nodes.insert(node);
  // A node that leaves ends its epoch. So a record of the current epoch betrays a lost heartbeat.
  const auto note = [&](const NodeName& node, Epoch epoch) {
    if (epoch != Epoch{} && epoch == stored_epoch(image, node)) nodes.insert(node);
  };
  for_each_claim(image, [&](const auto&, const auto& node, Epoch epoch) { note(node, epoch); });
  for (const auto& [n, arena] : image.arenas) note(arena.owner, arena.owner_epoch);
  return nodes;
}

Arenas plan_nodes(Draft& draft, const std::set<NodeName>& fenced) {
  return NodePass(draft, fenced).run();
}

}  // namespace etcfs::repair
