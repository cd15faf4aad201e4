// etcfsctl fence and forget: end the epoch of a node, and drop a node that is gone from the
// reports.
//
// A node trusts its locks for one TTL after each heartbeat, so its epoch may end only after a TTL
// of silence. `fence` therefore asks a live node to withhold its heartbeats first. If they go
// on, it bars the epoch. That comes second, because a barred node of release 0.3 or older may give
// up its mount.
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "cluster/fencing/host_records.h"
#include "ctl/inspect/paths.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/node_records.h"
#include "ctl/output.h"
#include "ctl/removal/forget.h"
#include "ctl/verb.h"
#include "meta/schema/barred_epoch.h"

namespace etcfs::ctl {
namespace {

// Whether the compares held.
Result<bool> commit(const Context& context, const meta::Txn& txn) {
  const meta::TxnOutcome outcome = context.kv.txn(txn, context.deadline());
  if (!outcome.done()) return outcome.reason;
  return outcome.reply.succeeded;
}

// A put of the unchanged epoch is the request for silence. The node watches that key, and nothing
// is left behind.
Result<bool> rewrite_epoch(const Context& context, const NodeName& node, Epoch epoch, bool barred) {
  const std::string key = context.keys.epoch(node), value = meta::encode_epoch(epoch);
  return commit(
      context, {.compares = {{.target = meta::Compare::Target::kValue, .key = key, .value = value}},
                .success = {meta::PutOp{key, meta::encode_epoch(epoch, barred)}}});
}

Nanos ttl_of(const Context& context, const meta::Beat& heartbeat) {
  return heartbeat.ttl > 0ms ? Nanos(heartbeat.ttl) : context.common.ttl;
}

Result<bool> another_node_has_agent(const Context& context, const NodeName& node) {
  bool found = false;
  ETCFS_CHECK(for_each_key(
      context, context.keys.all("live"), [&](const meta::KeyValue& item) -> Result<void> {
        const auto live = meta::decode_live(item.value);
        if (live && !live->fence_agent.empty() && item.key != context.keys.live(node)) found = true;
        return {};
      }));
  return found;
}

// True once `epoch` is over, whoever has ended it. False if the node sends a heartbeat.
Result<bool> fence_if_silent(const Context& context, const NodeName& node, Epoch epoch) {
  ETCFS_TRY(const Standing before, look(context, node));
  if (before.epoch != epoch || !before.beat) return true;
  const auto changed = [&]() -> Result<bool> {
    ETCFS_TRY(const Standing now, look(context, node));
    return now.epoch != epoch || now.beat_mod != before.beat_mod;
  };
  ETCFS_TRY(const bool moved, listen(ttl_of(context, *before.beat), changed));
  if (!moved) {
    meta::Txn txn = if_unchanged(context.keys, node, before);
    txn.success.emplace_back(
        meta::PutOp{context.keys.epoch(node), meta::encode_epoch(Epoch{epoch.v + 1})});
    ETCFS_TRY(const bool agent, another_node_has_agent(context, node));
    if (agent)
      txn.success.emplace_back(
          meta::PutOp{context.keys.fence(node), meta::encode(meta::Fence{epoch})});
    ETCFS_CHECK(commit(context, txn));
  }
  ETCFS_TRY(const Standing after, look(context, node));
  return after.epoch != epoch;
}

Result<void> fence_live_node(const Context& context, const NodeName& node,
                             const meta::Beat& heartbeat) {
  for (const bool barred : {false, true}) {
    if (barred)
      context.err << "note: the node does not stop its heartbeats, so etcd will reject them; if "
                     "this command fails or is interrupted, run it again\n";
    ETCFS_CHECK(rewrite_epoch(context, node, heartbeat.epoch, barred));
    for (const Time limit = rt::now() + ttl_of(context, heartbeat); rt::now() < limit;) {
      ETCFS_TRY(const bool over, fence_if_silent(context, node, heartbeat.epoch));
      if (over) return {};
    }
  }
  return Reason::kConflict;
}

int report_fence(const Context& context, const NodeName& node, Epoch epoch) {
  const auto agent = another_node_has_agent(context, node);
  if (!agent) return context.fail_etcd(agent.error());
  if (context.common.json) {
    Json json;
    context.out << json.begin_object()
                       .field("fs", context.common.fs_name)
                       .field("node", node)
                       .field("fenced_epoch", epoch.v)
                       .field("fence_agent", *agent)
                       .end()
                       .text();
    return 0;
  }
  context.out << fmt::format("node '{}' is fenced: epoch {} is over and its locks are free\n", node,
                             epoch.v)
              << (*agent
                      ? "A fence agent cuts it off from the device; '" +
                            context.common.command("nodes") + "' shows the progress.\n"
                      : "No other node has a fence agent. If the node still runs, it joins again; "
                        "otherwise '" +
                            context.common.command("fenced " + node) + "' frees its space.\n");
  return 0;
}

int fence(const Context& context, bool yes) {
  if (const int status = require_known_nodes(context)) return status;
  const NodeName& node = context.common.operands.at(0);
  const auto first = look(context, node);
  if (!first) return context.fail_etcd(first.error());
  const std::optional<meta::Beat> heartbeat = first->beat;
  if (!heartbeat) return context.fail(fmt::format("node '{}' is not mounted", node));
  const auto over = fence_if_silent(context, node, heartbeat->epoch);
  if (!over) return context.fail_etcd(over.error());
  if (!*over) {
    const std::string question = fmt::format(
        "Node '{}' is alive. It loses its locks and may lose writes that are not synced.\n"
        "Type the name of the node to continue: ",
        node);
    if (!yes && !context.confirm(question, node)) return context.fail("nothing was done");
    if (const auto fenced = fence_live_node(context, node, *heartbeat); !fenced)
      return context.fail_etcd(fenced.error());
  }
  return report_fence(context, node, heartbeat->epoch);
}

Result<bool> owns_arenas(const Context& context, const NodeName& node) {
  bool found = false;
  ETCFS_CHECK(for_each_key(context, context.keys.all("arena"),
                           [&](const meta::KeyValue& item) -> Result<void> {
                             ETCFS_TRY(const meta::Arena arena, meta::decode_arena(item.value));
                             if (arena.owner == node) found = true;
                             return {};
                           }));
  return found;
}

}  // namespace

// epoch/ stays, so no number is reused. A node without a heartbeat record counts as cleanly
// unmounted, hence the need for proof.
Result<void> forget_node(const Context& context, const NodeName& node) {
  ETCFS_TRY(const Standing s, look(context, node));
  if (s.holds_epoch())
    return Err(Reason::kBusy, fmt::format("is mounted or not fenced yet: unmount it, or see '{}'",
                                          context.common.command("fenced " + node)));
  ETCFS_TRY(const bool owner, owns_arenas(context, node));
  if (owner || s.fence_mod.v != 0 || (s.beat && !s.beat->ended))
    return Err(Reason::kBusy,
               fmt::format("may still write to the device: make sure that it cannot, then run '{}'",
                           context.common.command("fenced " + node)));
  const meta::Keys& keys = context.keys;
  meta::Txn txn = if_unchanged(keys, node, s);
  for (const std::string& key :
       {keys.beat(node), keys.live(node), keys.space_want(node), keys.space_answer(node)})
    txn.success.emplace_back(meta::DeleteOp{key, {}});
  txn.success.emplace_back(meta::PutOp{keys.all("forgotten") + node, meta::encode_epoch(s.epoch)});
  ETCFS_TRY(const bool done, commit(context, txn));
  return done ? Result<void>() : Err(Reason::kConflict, "has changed meanwhile: try again");
}

namespace {

// The record of a preempted host stays. Such a host passes every check of forget_node while it
// still runs with writes queued, and only the record keeps the reservation that shuts them out.
int forget(const Context& context) {
  int status = require_known_nodes(context);
  if (status != 0) return status;
  const auto preempted = cluster::HostRecords(context.kv, context.common.fs_name).preempted();
  if (!preempted) return context.fail_etcd(preempted.error());
  Json json;
  json.begin_object().field("fs", context.common.fs_name).begin_array("forgotten");
  for (const NodeName& node : context.common.operands) {
    const Result<void> done = forget_node(context, node);
    if (!done && !done.failure().has_message()) return context.fail_etcd(done.error());
    if (!done) {
      status = context.fail(fmt::format("node '{}' {}", node, done.message()));
    } else if (context.common.json) {
      json.item(node);
    } else {
      context.out << fmt::format("node '{}' is forgotten\n", node);
    }
    if (done && std::ranges::count(*preempted, node) != 0)
      context.err << fmt::format(
          "note: nodes keep their reservation keys to shut out the host of '{}'; once that host is "
          "off or gone, run '{}'\n",
          node, context.common.command("fenced " + node));
  }
  if (context.common.json) context.out << json.end().end().text();
  return status;
}

}  // namespace

Verb fence_verb() {
  auto yes = std::make_shared<bool>();
  return {.name = "fence",
          .help = "Expel a node: free its locks and start the fence agents",
          .options = {flag_option("--yes", *yes, "Do not ask before fencing a live node")},
          .operands = Operands::kNode,
          .run = [yes](const Context& context) { return fence(context, *yes); }};
}

Verb forget_verb() {
  return {.name = "forget",
          .help = "Remove nodes that have left, or can no longer write, from all reports",
          .operands = Operands::kNodes,
          .run = forget};
}

}  // namespace etcfs::ctl
