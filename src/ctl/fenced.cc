// fenced: the operator's word that the machines on which a node ran have no access to the device
// any more. It leaves in etcd what a fence agent's success leaves (docs/architecture/fencing.md).
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <optional>

#include "base/text.h"
#include "block/reservations/operations.h"
#include "cluster/fence_records.h"
#include "cluster/fencing/host_records.h"
#include "cluster/fencing/unproven_epochs.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/node_records.h"
#include "ctl/output.h"
#include "ctl/verb.h"
#include "meta/schema/barred_epoch.h"
#include "rt/rt.h"

namespace etcfs::ctl {

Result<Standing> look(const Context& context, const NodeName& node) {
  const meta::Keys& keys = context.keys;
  meta::Txn read;
  for (const std::string& key : {keys.epoch(node), keys.beat(node), keys.fence(node)})
    read.success.emplace_back(meta::RangeOp{key, {}});
  const meta::TxnOutcome outcome = context.kv.txn(read, context.deadline());
  if (!outcome.done()) return outcome.reason;
  const auto found = [&](std::size_t i) -> const meta::KeyValue* {
    const auto* reply = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(i).v);
    return reply && !reply->kvs.empty() ? &reply->kvs[0] : nullptr;
  };
  Standing out;
  if (const auto* kv = found(0)) {
    ETCFS_TRY(out.epoch, meta::decode_epoch(kv->value));
    out.barred = meta::is_barred(kv->value);
  }
  if (const auto* kv = found(1)) {
    ETCFS_TRY(out.beat, meta::decode_beat(kv->value));
    out.beat_mod = kv->mod_revision;
  }
  if (const auto* kv = found(2)) out.fence_mod = kv->mod_revision;
  return out;
}

meta::Txn if_unchanged(const meta::Keys& keys, const NodeName& node, const Standing& s) {
  meta::Txn txn;
  const auto unchanged = [&](std::string key, Revision mod) {
    meta::Compare c;
    c.key = std::move(key);
    c.number = mod.v;
    txn.compares.push_back(std::move(c));
  };
  unchanged(keys.beat(node), s.beat_mod);
  unchanged(keys.fence(node), s.fence_mod);
  meta::Compare same_epoch;
  same_epoch.target = meta::Compare::Target::kValue;
  same_epoch.key = keys.epoch(node);
  same_epoch.value = meta::encode_epoch(s.epoch, s.barred);
  txn.compares.push_back(std::move(same_epoch));
  return txn;
}

int require_known_nodes(const Context& context) {
  for (const NodeName& node : context.common.operands) {
    const auto found = meta::valid_node_name(node) ? look(context, node) : Standing{};
    if (!found) return context.fail_etcd(found.error());
    if (found->epoch.v != 0) continue;
    if (const int status = context.require_filesystem()) return status;
    return context.fail(fmt::format("no node '{}' has ever joined this filesystem", node));
  }
  return 0;
}

namespace {

struct FencedOptions {
  bool yes = false;      // without a question
  bool earlier = false;  // it may live: only what its earlier lives have left
  Nanos ttl{};           // so long a living one may seem dead
};

bool confirmed(const Context& context, const NodeName& node, const Standing& s, bool earlier) {
  const std::string host =
      s.beat && !s.beat->host.empty() ? escape_controls(s.beat->host) : "its last one";
  const std::string question = fmt::format(
      "This frees the space and the files of {}'{}' for other nodes. This is safe only if no host "
      "on which it ran, {} {}, can write to\n"
      "the device any more: it is off, has rebooted, or is detached from the device. Otherwise "
      "data is lost.\n"
      "Type the name of the node to continue: ",
      earlier ? "the earlier epochs of " : "", node, earlier ? "but for" : "including", host);
  return context.confirm(question, node);
}

// One transaction: the epoch is over, its writes have ended, and no intent stands.
Result<bool> declare(const Context& context, const NodeName& node, const Standing& s) {
  const meta::Keys& keys = context.keys;
  meta::Txn txn = if_unchanged(keys, node, s);
  if (s.beat) {
    if (s.beat->epoch >= s.epoch)
      txn.success.emplace_back(
          meta::PutOp{keys.epoch(node), meta::encode_epoch(Epoch{s.epoch.v + 1}), 0});
    meta::Beat beat = *s.beat;
    beat.proven_from = std::min(Epoch{1}, beat.epoch);
    beat.ended = true;
    txn.success.emplace_back(meta::PutOp{keys.beat(node), meta::encode(beat), 0});
  }
  txn.success.emplace_back(meta::DeleteOp{keys.fence(node), {}});
  const meta::TxnOutcome outcome = context.kv.txn(txn, context.deadline());
  if (!outcome.done()) return outcome.reason;
  return outcome.reply.succeeded;
}

// The epoch that the heartbeat names may be fenced, and still write.
Epoch last_earlier_epoch(const Standing& s) {
  const Epoch previous{s.epoch.v - 1};
  if (!s.beat) return previous;
  return std::min(previous, s.beat->ended ? s.beat->epoch : Epoch{s.beat->epoch.v - 1});
}

int fenced(const Context& context, const NodeName& node, const FencedOptions& options, Json& json) {
  auto first = look(context, node);
  if (!first) return context.fail_etcd(first.error());
  const Nanos ttl = std::max<Nanos>(options.ttl, first->beat ? Nanos(first->beat->ttl) : Nanos());
  if (first->holds_epoch() && !options.earlier) {
    const auto moved = listen(ttl, [&]() -> Result<bool> {
      ETCFS_TRY(const Standing now, look(context, node));
      return now.epoch != first->epoch || now.beat_mod != first->beat_mod;
    });
    if (!moved) return context.fail_etcd(moved.error());
  }
  auto s = look(context, node);
  if (!s) return context.fail_etcd(s.error());
  if (!options.earlier && (s->epoch != first->epoch || s->beat_mod != first->beat_mod))
    return context.fail(fmt::format(
        "node '{}' is alive: stop it first; --earlier frees the space of its earlier epochs",
        node));
  if (!options.yes && !confirmed(context, node, *s, options.earlier))
    return context.fail("nothing was done");
  const Epoch last = options.earlier ? last_earlier_epoch(*s) : s->epoch;
  // Counted before the declaration, because the mounted nodes then free the same arenas.
  const auto owned =
      cluster::owned_arenas(context.kv, context.keys, node, Epoch{1}, last, context.deadline());
  if (!owned) return context.fail_etcd(owned.error());
  if (!options.earlier) {
    auto done = declare(context, node, *s);
    if (!done) return context.fail_etcd(done.error());
    if (!*done)
      return context.fail(fmt::format(
          "node '{}' changed its state meanwhile: check etcfsctl nodes, and try again", node));
  }
  s = look(context, node);  // the node may have been preempted while the operator was asked
  if (!s) return context.fail_etcd(s.error());
  if (!options.earlier || s->holds_epoch()) {
    const auto done =
        cluster::HostRecords(context.kv, context.common.fs_name).forget_preempted(node);
    if (!done) return context.fail_etcd(done.error());
  }
  const auto freed =
      cluster::free_arenas(context.kv, context.keys, node, Epoch{1}, last, context.deadline());
  if (!freed) return context.fail_etcd(freed.error());
  if (options.earlier) {  // the heartbeat, which otherwise has the proof, belongs to a running node
    const auto done = cluster::HostRecords(context.kv, context.keys).confirm_ended(node, last);
    if (!done) return context.fail_etcd(done.error());
  }
  if (const auto done =
          cluster::forget_unproven(context.kv, context.keys, node, last, context.deadline());
      !done)
    return context.fail_etcd(done.error());
  const std::uint64_t arenas = owned->size();
  json.begin_object().field("name", node).field("freed_arenas", arenas).end();
  if (!context.common.json)
    context.out << fmt::format("node '{}': {} arenas are free again\n", node, arenas);
  return 0;
}

int fenced_all(const Context& context, FencedOptions options) {
  int status = require_known_nodes(context);
  if (status != 0) return status;
  if (options.ttl == Nanos{}) options.ttl = context.common.ttl;
  Json json;
  json.begin_object().field("fs", context.common.fs_name).begin_array("nodes");
  for (const NodeName& node : context.common.operands)
    status = std::max(status, fenced(context, node, options, json));
  const std::string device = context.common.setting("device");
  if (status == 0 && !context.common.json &&
      (device.empty() || block::inspect_reservations(device).reserved()))
    context.err << "note: with --fence-agent pr, keys and the reservation stay on the device; see "
                << context.common.command(device.empty() ? "reservations --device DEVICE"
                                                         : "reservations")
                << '\n';
  if (context.common.json) context.out << json.end().end().text();
  return status;
}

}  // namespace

Verb fenced_verb() {
  auto options = std::make_shared<FencedOptions>();
  return {
      .name = "fenced",
      .help = "Confirm that a dead node cannot write to the device: it is off, or detached",
      .options =
          {flag_option("--yes", options->yes, "Do not ask"),
           flag_option(
               "--earlier", options->earlier,
               "Only its earlier epochs, whose hosts have lost access; the node may be mounted"),
           duration_option("--ttl", options->ttl,
                           "Seconds after which a silent node counts as dead (default: 3)")},
      .operands = Operands::kNodes,
      .run = [options](const Context& context) { return fenced_all(context, *options); }};
}

}  // namespace etcfs::ctl
