// upgrade: enables all features of this release, once every mounted node supports them.
//
// A node joins by raising its epoch/ key and reads super again afterwards. The transaction below
// requires all epoch/ keys to be unchanged since the heartbeats were read. A joining node therefore
// either fails that transaction or sees the new bits.
#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include "block/compact_maps.h"
#include "ctl/commands.h"
#include "ctl/output.h"
#include "ctl/pacing/tool_kv.h"
#include "input/values.h"
#include "meta/schema/features.h"
#include "meta/schema/stamps.h"
#include "volume/metadata_count.h"

namespace etcfs::ctl {
namespace {

constexpr int kAttempts = 5;

struct State {
  meta::Super super;
  Revision read_at, super_modified;
  std::vector<NodeName> outdated;  // members whose mounts lack a feature
};

Result<bool> is_outdated_member(const Context& context, const NodeName& node,
                                const meta::KeyValue& heartbeat) {
  ETCFS_TRY(const meta::Beat beat, meta::decode_beat(heartbeat.value));
  if ((meta::kKnownFeatures & ~beat.features) == 0) return false;
  ETCFS_TRY(const auto stored,
            context.kv.range({.key = context.keys.epoch(node)}, {}, context.deadline()));
  if (stored.kvs.empty()) return true;
  ETCFS_TRY(const Epoch current, meta::decode_epoch(stored.kvs[0].value));
  return beat.epoch >= current;  // otherwise it is fenced, and must join again
}

Result<State> read_state(const Context& context) {
  ETCFS_TRY(const auto super,
            context.kv.range({.key = context.keys.super()}, {}, context.deadline()));
  if (super.kvs.empty()) return Reason::kNotFound;
  State state{.read_at = super.revision, .super_modified = super.kvs[0].mod_revision};
  ETCFS_TRY(state.super, meta::decode_super(super.kvs[0].value));
  const std::string prefix = context.keys.all("beat");
  ETCFS_TRY(
      const auto heartbeats,
      context.kv.range({.key = prefix, .end = meta::prefix_end(prefix)}, {}, context.deadline()));
  for (const meta::KeyValue& heartbeat : heartbeats.kvs) {
    const auto node = context.keys.parse_node("beat", heartbeat.key);
    if (!node) return Reason::kCorrupt;
    ETCFS_TRY(const bool outdated, is_outdated_member(context, *node, heartbeat));
    if (outdated) state.outdated.push_back(*node);
  }
  return state;
}

meta::TxnOutcome enable_features(const Context& context, const State& state) {
  meta::Super upgraded = state.super;
  upgraded.incompatible_features = meta::kKnownFeatures;
  const std::string epochs = context.keys.all("epoch");
  meta::Txn txn;
  txn.compares.push_back({.key = context.keys.super(), .number = state.super_modified.v});
  txn.compares.push_back({.op = meta::Compare::Op::kLess,
                          .key = epochs,
                          .end = meta::prefix_end(epochs),
                          .number = state.read_at.v + 1});
  txn.success.emplace_back(meta::PutOp{context.keys.super(), meta::encode(upgraded)});
  if ((state.super.incompatible_features & meta::kFeatureStamps) == 0)
    txn.success.emplace_back(
        meta::PutOp{meta::stamp_key(context.keys), meta::encode(meta::StampRecord::of({}))});
  return context.kv.txn(txn, context.deadline());
}

int report_upgrade(const Context& context, bool changed) {
  const std::vector<std::string_view> names = meta::feature_names(meta::kKnownFeatures);
  if (!context.common.json) {
    context.out << fmt::format("filesystem '{}' {} the features {}\n", context.common.fs_name,
                               changed ? "now has" : "already has", fmt::join(names, ", "));
    return 0;
  }
  Json json;
  json.begin_object().field("fs", context.common.fs_name).field("changed", changed);
  json.begin_array("features");
  for (const std::string_view name : names) json.item(name);
  context.out << json.end().end().text();
  return 0;
}

Result<void> count_volumes(const Context& context) {
  // A read that has failed is tried again only if etcd still answers.
  const volume::Catalog catalog(context.kv, context.keys, [&context]() -> Result<void> {
    ETCFS_CHECK(context.kv.range({.key = context.keys.super()}, {}, context.deadline()));
    return {};
  });
  ETCFS_TRY(const auto volumes, catalog.volumes());
  const auto status = context.kv.status(context.deadline());
  if (!status && status.error() != Reason::kAccess) return status.error();
  const std::uint64_t quota = cluster::effective_quota(
      context.kv, status.value_or({}), etcd_care_options(context.common), context.deadline());
  for (const auto& [id, record] : volumes)
    if (record.metadata_limit == meta::MetadataLimit::kUncounted)
      ETCFS_CHECK(
          volume::count_metadata(context.kv, catalog, id, quota, context.deadline() - rt::now()));
  return {};
}

int finish(const Context& context, bool changed) {
  if (const Result<void> counted = count_volumes(context); !counted)
    return context.fail(fmt::format(
        "the features are enabled, but some volumes have no metadata limit yet ({}): run upgrade "
        "again",
        reason_text(counted.error())));
  const Result<void> compacted =
      block::compact_maps(context.kv, context.keys, context.deadline() - rt::now());
  if (compacted) return report_upgrade(context, changed);
  return context.fail(fmt::format(
      "the features are enabled, but the free map is not fully converted ({}): run upgrade again",
      reason_text(compacted.error())));
}

}  // namespace

int upgrade(const Context& context) {
  for (int attempt = 0; attempt < kAttempts; ++attempt) {
    const Result<State> state = read_state(context);
    if (!state && state.error() == Reason::kNotFound) return context.fail_absent();
    if (!state) return context.fail_etcd(state.error());
    const std::uint64_t enabled = state->super.incompatible_features;
    if (state->super.format_version != 1 || (enabled & ~meta::kKnownFeatures) != 0)
      return context.fail("the filesystem has a newer format than this etcfsctl knows");
    if (enabled == meta::kKnownFeatures) return finish(context, /*changed=*/false);
    if (!state->outdated.empty())
      return context.fail(fmt::format(
          "these nodes were mounted by an older release: {}. Install this release on each, which "
          "reloads its mounts. Unmount a mount that release 0.1 has made, and mount it again. For "
          "a node that is dead, run {}",
          fmt::join(state->outdated, ", "), context.common.command("fenced NODE")));
    const meta::TxnOutcome outcome = enable_features(context, *state);
    if (!outcome.done()) return context.fail_etcd(outcome.reason);
    if (outcome.reply.succeeded) return finish(context, /*changed=*/true);
  }
  return context.fail("nodes keep joining or leaving; nothing was changed, try again");
}

}  // namespace etcfs::ctl
