#include "ctl/overview.h"

#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "base/text.h"
#include "block/arena.h"
#include "block/overwrite_reserve.h"
#include "ctl/output.h"
#include "rt/rt.h"

namespace etcfs::ctl {
namespace {

class Loader {
 public:
  Loader(meta::Kv& kv, const meta::Keys& keys, Time deadline)
      : kv_(kv), keys_(keys), deadline_(deadline) {}

  // Everything at the revision of the first read.
  Result<meta::RangeReply> read(std::string key, std::string end, bool count_only = false) {
    meta::RangeOp op;
    op.key = std::move(key);
    op.end = std::move(end);
    op.count_only = count_only;
    ETCFS_TRY(meta::RangeReply reply, kv_.range(op, revision_, deadline_));
    if (revision_ == Revision{}) revision_ = reply.revision;
    return reply;
  }
  Result<meta::RangeReply> read_all(std::string_view kind, bool count_only = false) {
    const std::string prefix = keys_.all(kind);
    return read(prefix, meta::prefix_end(prefix), count_only);
  }
  Revision revision() const { return revision_; }

  Result<void> load_nodes(std::map<NodeName, NodeInfo>& nodes,
                          std::map<NodeName, Revision>& beats) {
    ETCFS_TRY(const meta::RangeReply epochs, read_all("epoch"));
    for (const meta::KeyValue& kv : epochs.kvs)
      if (auto node = keys_.parse_node("epoch", kv.key)) {
        take(kv, meta::decode_epoch(kv.value), nodes[*node].epoch);
      }
    ETCFS_TRY(const meta::RangeReply beat, read_all("beat"));
    for (const meta::KeyValue& kv : beat.kvs)
      if (auto node = keys_.parse_node("beat", kv.key)) {
        beats[*node] = kv.mod_revision;
        take(kv, meta::decode_beat(kv.value), nodes[*node].beat);
      }
    ETCFS_TRY(const meta::RangeReply live, read_all("live"));
    for (const meta::KeyValue& kv : live.kvs)
      if (auto node = keys_.parse_node("live", kv.key)) {
        take(kv, meta::decode_live(kv.value), nodes[*node].live);
      }
    ETCFS_TRY(const meta::RangeReply fences, read_all("fence"));
    for (const meta::KeyValue& kv : fences.kvs)
      if (auto node = keys_.parse_node("fence", kv.key)) {
        take(kv, meta::decode_fence(kv.value), nodes[*node].fence);
      }
    ETCFS_TRY(const meta::RangeReply forgotten, read_all("forgotten"));
    for (const meta::KeyValue& kv : forgotten.kvs) {
      const auto node = nodes.find(keys_.parse_node("forgotten", kv.key).value_or(""));
      if (node != nodes.end() && !node->second.beat &&
          kv.value == meta::encode_epoch(node->second.epoch))
        nodes.erase(node);
    }
    for (auto& [name, node] : nodes) node.name = name;
    return {};
  }

  Result<void> load_space(const meta::Super& super, std::map<NodeName, NodeInfo>& nodes,
                          SpaceInfo& space) {
    space.arenas = super.arenas();
    space.records.resize(space.arenas);
    space.total_blocks = super.device_blocks - 1;  // block 0 is the identity
    space.free_blocks = space.total_blocks;
    ETCFS_TRY(const meta::RangeReply arenas, read_all("arena"));
    for (const meta::KeyValue& kv : arenas.kvs) {
      auto n = keys_.parse_arena(kv.key);
      if (!n || n->v >= super.arenas()) continue;            // check reports it
      meta::Arena arena{.used_blocks = super.arena_blocks};  // a damaged one offers no space
      take(kv, meta::decode_arena(kv.value), arena);
      // The estimate may exceed what the map leaves.
      const std::uint64_t capacity = block::arena_capacity(super, *n);
      arena.retained_blocks =
          std::min(arena.retained_blocks, capacity - std::min(capacity, arena.used_blocks));
      space.records[n->v] = arena;
      space.free_blocks -= std::min(space.free_blocks, arena.unavailable_blocks());
      space.retained_blocks += arena.retained_blocks;
      if (arena.owner.empty()) continue;
      ++space.owned_arenas;
      auto owner = nodes.find(arena.owner);
      if (owner == nodes.end()) continue;
      ++(owner->second.epoch == arena.owner_epoch ? owner->second.arenas
                                                  : owner->second.quarantined);
    }
    ETCFS_TRY(const meta::RangeReply freed, read_all("freed", true));
    space.freed_keys = static_cast<std::uint64_t>(freed.count);
    return {};
  }

  Result<void> load_dead_space(Overview& out, Time deadline) {
    ETCFS_TRY(auto dead, cluster::load_dead_space(kv_, keys_, out.super, live_epochs(out.nodes),
                                                  revision_, deadline));
    std::uint64_t withheld = block::overwrite_reserve_blocks(out.super.device_blocks);
    for (const auto& [name, space] : dead) {
      withheld += space.free_blocks;
      out.space.dead_node_bytes += space.bytes();
    }
    out.space.available_blocks = out.space.free_blocks - std::min(out.space.free_blocks, withheld);
    for (NodeInfo& node : out.nodes) node.dead = dead[node.name];
    return {};
  }

  const std::vector<std::string>& damaged() const { return damaged_; }

 private:
  template <class Record, class Field>
  void take(const meta::KeyValue& kv, const Result<Record>& decoded, Field& field) {
    if (!decoded) return damaged_.push_back(kv.key);
    field = *decoded;
  }

  std::vector<std::string> damaged_;
  meta::Kv& kv_;
  const meta::Keys& keys_;
  const Time deadline_;
  Revision revision_;
};

}  // namespace

std::string_view state_name(NodeInfo::State state) {
  switch (state) {
    case NodeInfo::State::kAlive:
      return "alive";
    case NodeInfo::State::kSilent:
      return "silent";
    case NodeInfo::State::kFenced:
      return "fenced";
    case NodeInfo::State::kLeft:
      return "left";
  }
  return "?";
}

std::map<NodeName, Epoch> live_epochs(const std::vector<NodeInfo>& nodes) {
  std::map<NodeName, Epoch> epochs;
  for (const NodeInfo& node : nodes)
    if (node.live || node.state == NodeInfo::State::kAlive) epochs[node.name] = node.epoch;
  return epochs;
}

std::string quarantine_text(const Common& common, const std::vector<NodeInfo>& nodes) {
  std::string out, dead, returned;
  for (const NodeInfo& node : nodes) {
    if (!node.trouble().empty())
      out += fmt::format("{}: unhealthy at its last heartbeat: {}\n", node.name,
                         escape_controls(node.trouble()));
    if (node.suspended())
      out +=
          node.name + ": suspended or just ended; it has its etcd lease but sends no heartbeats\n";
    if (node.dead.arenas == 0 && !node.fence) continue;
    const bool earlier =
        node.dead.arenas == node.quarantined && node.beat && node.beat->epoch == node.epoch;
    (earlier ? returned : dead) += " " + node.name;
    out += fmt::format("{}: {} in {} arenas{} cannot be used until its writes have ended",
                       node.name, human_bytes(node.dead.bytes()), node.dead.arenas,
                       earlier ? " of earlier epochs" : "");
    if (node.fence && !node.fence->worker.empty())
      out += fmt::format("; {} is fencing it", node.fence->worker);
    else if (node.fence)
      out += "; it is to be fenced";
    if (node.fence && node.fence->failed > 0)
      out += fmt::format(", {} tries have failed", node.fence->failed);
    out += '\n';
    if (!earlier && !node.trouble().empty())
      out += node.name + ": if it still runs, it joins again when its fault ends; do not stop it\n";
  }
  if (!dead.empty())
    out += "Once each such host is off or detached from the device: " +
           common.command("fenced" + dead) + '\n';
  if (!returned.empty())
    out += "Once each former host is off or detached: " +
           common.command("fenced --earlier" + returned) + '\n';
  return out;
}

std::string retained_text(const SpaceInfo& space) {
  if (space.retained_blocks == 0) return {};
  return "; snapshots retain " + human_bytes(space.retained_blocks * kBlockBytes);
}

int report_damage(const Context& context, const Overview& overview) {
  if (overview.damaged.empty()) return 0;
  return context.fail(fmt::format("{}: {}; run '{}'", fmt::join(overview.damaged, ", "),
                                  reason_text(Reason::kCorrupt), context.common.command("check")));
}

Result<Overview> load_overview(meta::Kv& kv, const meta::Keys& keys, Nanos look, Time deadline) {
  Overview out;
  Loader loader(kv, keys, deadline);
  ETCFS_TRY(const meta::RangeReply super, loader.read(keys.super(), {}));
  if (super.kvs.empty()) return Reason::kNotFound;
  ETCFS_TRY(out.super, meta::decode_super(super.kvs[0].value));
  std::map<NodeName, NodeInfo> nodes;
  std::map<NodeName, Revision> beats, later;
  ETCFS_CHECK(loader.load_nodes(nodes, beats));
  ETCFS_CHECK(loader.load_space(out.super, nodes, out.space));
  ETCFS_TRY(const meta::RangeReply inodes, loader.read_all("i", true));
  out.inodes = static_cast<std::uint64_t>(inodes.count);
  out.revision = loader.revision();
  out.damaged = loader.damaged();

  if (look > Nanos{} && !beats.empty()) {
    rt::sleep_for(look);
    meta::RangeOp op;
    op.key = keys.all("beat");
    op.end = meta::prefix_end(op.key);
    op.keys_only = true;
    ETCFS_TRY(const meta::RangeReply again, kv.range(op, Revision{}, deadline + look));
    for (const meta::KeyValue& item : again.kvs)
      if (auto node = keys.parse_node("beat", item.key)) later[*node] = item.mod_revision;
  }
  for (auto& [name, node] : nodes) {
    node.watched = look > Nanos{};
    if (!node.beat) {
      node.state = NodeInfo::State::kLeft;
    } else if (node.beat->epoch < node.epoch) {
      node.state = NodeInfo::State::kFenced;
    } else {
      auto it = later.find(name);
      node.state = it != later.end() && it->second > beats[name] ? NodeInfo::State::kAlive
                                                                 : NodeInfo::State::kSilent;
    }
    out.nodes.push_back(std::move(node));
  }
  ETCFS_CHECK(loader.load_dead_space(out, deadline + look));
  return out;
}

}  // namespace etcfs::ctl
