// status: one look at a filesystem: its etcd, its device, its nodes.
#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <set>

#include "base/text.h"
#include "cluster/fencing/unproven_epochs.h"
#include "cluster/locks/family_view.h"
#include "ctl/backup/backup_age.h"
#include "ctl/commands.h"
#include "ctl/output.h"
#include "ctl/overview.h"
#include "ctl/scrub/integrity.h"
#include "meta/paged_range.h"
#include "meta/schema/compatible_features.h"
#include "meta/schema/features.h"
#include "meta/schema/overwrite.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::ctl {
namespace {

constexpr Nanos kStatusPollInterval = 1200ms;  // nodes beat twice a second

using UnprovenEpochs = std::vector<cluster::UnprovenEpoch>;

// The epochs without a bound that have in-place marks. Those files wait for a proof.
Result<UnprovenEpochs> load_awaited_epochs(const Context& context) {
  ETCFS_TRY(auto epochs, cluster::load_unproven(context.kv, context.keys, context.deadline()));
  std::erase_if(epochs, [](const auto& dead) { return dead.beat.write_bound.exists(); });
  std::set<std::pair<NodeName, Epoch>> marked;
  auto pages =
      meta::PagedRange::of_families(context.keys, "lock", {.limit = 1000, .keys_only = true});
  while (!epochs.empty() && !pages.done()) {
    ETCFS_TRY(const auto page, context.kv.range(pages.request(), {}, context.deadline()));
    pages.advance(page);
    for (const meta::KeyValue& record : page.kvs)
      if (const auto key = context.keys.parse_lock(record.key);
          key && key->serial == cluster::locks::kMarksSerial)
        marked.emplace(key->node, key->epoch);
  }
  std::erase_if(epochs, [&](const auto& dead) {
    return !marked.contains({dead.node, dead.beat.epoch});
  });
  return epochs;
}

std::string locked_files_text(const Common& common, const UnprovenEpochs& awaited) {
  std::string text;
  for (const cluster::UnprovenEpoch& dead : awaited)
    text += fmt::format(
        "{}: files that it was overwriting in place stay locked: {}\n"
        "Once host {} is off or detached from the device: {}\n",
        dead.node, escape_controls(dead.why_unbounded()), escape_controls(dead.beat.host),
        common.command(dead.proving_verb()));
  return text;
}

// Here and below, `etcd` is an error if the user may not read etcd's status.
std::string etcd_line(const Context& context, const Result<meta::Kv::Status>& etcd) {
  std::string endpoints, alarms;
  for (const std::string& e : context.common.endpoints)
    endpoints += (endpoints.empty() ? "" : ",") + e;
  if (!etcd)
    return fmt::format("etcd        at {}; its size and alarms need the role root\n", endpoints);
  for (const std::string& a : etcd->alarms) alarms += (alarms.empty() ? "" : ", ") + a;
  return fmt::format("etcd        {} at {}, database {}, {} of it in use{}\n", etcd->version,
                     endpoints, human_bytes(static_cast<std::uint64_t>(etcd->db_bytes)),
                     human_bytes(static_cast<std::uint64_t>(etcd->db_used_bytes)),
                     alarms.empty() ? "" : ", ALARMS: " + alarms);
}

std::string status_json(const Context& context, const Overview& o,
                        const Result<meta::Kv::Status>& etcd, const backup::BackupAge& backup,
                        const Integrity& integrity, const UnprovenEpochs& awaited) {
  Json json;
  json.begin_object()
      .field("fs", context.common.fs_name)
      .field("uuid", uuid_text(o.super.uuid))
      .field("format_version", std::uint64_t{o.super.format_version})
      .field("created", utc(o.super.created))
      .field("overwrite", overwrite_name(o.super.overwrite))
      .field("prefers_pr", (o.super.compatible_features & meta::kPrefersReservations) != 0)
      .field("device_bytes", o.super.device_blocks * kBlockBytes)
      .field("arena_bytes", o.super.arena_blocks * kBlockBytes)
      .field("arenas", o.space.arenas)
      .field("owned_arenas", o.space.owned_arenas)
      .field("total_bytes", o.space.total_blocks * kBlockBytes)
      .field("free_bytes", o.space.free_blocks * kBlockBytes)
      .field("available_bytes", o.space.available_blocks * kBlockBytes)
      .field("dead_node_bytes", o.space.dead_node_bytes)
      .field("retained_bytes", o.space.retained_blocks * kBlockBytes)
      .field("inodes", o.inodes)
      .field("revision", static_cast<std::uint64_t>(o.revision.v));
  backup.written ? json.field("last_backup", utc(*backup.written)) : json.null_field("last_backup");
  json.field("recent_backup", backup.recent);
  json.field("damaged_files", integrity.damaged_files);
  json.field("metadata_findings", integrity.metadata_findings);
  integrity.verified ? json.field("last_verified", utc(*integrity.verified))
                     : json.null_field("last_verified");
  json.field("unverified_bytes", integrity.unverified_bytes);
  json.begin_array("features");
  for (const auto name : meta::feature_names(o.super.incompatible_features)) json.item(name);
  json.end();
  json.begin_object("etcd");
  if (etcd)
    json.field("version", etcd->version)
        .field("db_bytes", static_cast<std::uint64_t>(etcd->db_bytes))
        .field("db_used_bytes", static_cast<std::uint64_t>(etcd->db_used_bytes));
  json.begin_array("endpoints");
  for (const std::string& endpoint : context.common.endpoints) json.item(endpoint);
  json.end();
  if (etcd) {
    json.begin_array("alarms");
    for (const std::string& alarm : etcd->alarms) json.item(alarm);
    json.end();
  }
  json.end().begin_array("awaited_proofs");
  for (const cluster::UnprovenEpoch& dead : awaited)
    json.begin_object()
        .field("node", dead.node)
        .field("epoch", dead.beat.epoch.v)
        .field("host", dead.beat.host)
        .field("cause", dead.why_unbounded())
        .field("command", context.common.command(dead.proving_verb()))
        .end();
  json.end().begin_array("nodes");
  for (const NodeInfo& node : o.nodes)
    json.begin_object()
        .field("name", node.name)
        .field("state", state_name(node.state))
        .field("epoch", node.epoch.v)
        .end();
  return json.end().end().text();
}

}  // namespace

int status(const Context& context) {
  auto overview = load_overview(context.kv, context.keys, kStatusPollInterval, context.deadline());
  if (!overview && overview.error() == Reason::kNotFound) return context.fail_absent();
  if (!overview) return context.fail_etcd(overview.error());
  auto etcd = context.kv.status(context.deadline());
  if (!etcd && etcd.error() != Reason::kAccess) return context.fail_etcd(etcd.error());
  const auto backup = backup::backup_age(context);
  if (!backup) return context.fail_etcd(backup.error());
  const auto integrity = read_integrity(context);
  if (!integrity) return context.fail_etcd(integrity.error());
  const auto awaited = load_awaited_epochs(context);
  if (!awaited) return context.fail_etcd(awaited.error());
  if (context.common.json) {
    context.out << status_json(context, *overview, etcd, *backup, *integrity, *awaited);
    return report_damage(context, *overview);
  }
  const Overview& o = *overview;
  auto features = meta::feature_names(o.super.incompatible_features & ~meta::kRepairInProgress);
  if ((o.super.incompatible_features & meta::kRepairInProgress) != 0)
    features.emplace_back("repair unfinished (no node can mount; see etcfsctl fsck)");
  std::uint64_t counts[4] = {};
  for (const NodeInfo& node : o.nodes) ++counts[static_cast<int>(node.state)];
  context.out << fmt::format("filesystem  {} ({}), made {}\n", context.common.fs_name,
                             uuid_text(o.super.uuid), utc(o.super.created))
              << fmt::format("features    {}{}\n", fmt::join(features, ", "),
                             features.empty() ? "none" : "")
              << etcd_line(context, etcd) << fmt::format("backup      {}\n", backup->text)
              << fmt::format("data        {}\n", integrity->text())
              << fmt::format("device      {} in {} arenas of {}, {} owned; overwrite {}\n",
                             human_bytes(o.super.device_blocks * kBlockBytes), o.space.arenas,
                             human_bytes(o.super.arena_blocks * kBlockBytes), o.space.owned_arenas,
                             overwrite_name(o.super.overwrite))
              << fmt::format("space       {} free of {}, {} inodes\n",
                             human_bytes(o.space.free_blocks * kBlockBytes),
                             human_bytes(o.space.total_blocks * kBlockBytes), o.inodes)
              << fmt::format("available   {}; dead nodes hold {}{}\n",
                             human_bytes(o.space.available_blocks * kBlockBytes),
                             human_bytes(o.space.dead_node_bytes), retained_text(o.space))
              << fmt::format("nodes       {} alive, {} silent, {} fenced, {} left\n", counts[0],
                             counts[1], counts[2], counts[3]);
  for (const NodeInfo& node : o.nodes)
    if (node.state != NodeInfo::State::kLeft)
      context.out << fmt::format(
          "  {} {}, epoch {}{}{}\n", node.name, state_name(node.state), node.epoch.v,
          node.live ? fmt::format(", on {} at {}", escape_controls(node.live->host),
                                  escape_controls(node.live->mountpoint))
                    : "",
          node.live && !node.live->fence_agent.empty()
              ? ", fences by " + escape_controls(node.live->fence_agent)
              : "");
  context.out << quarantine_text(context.common, o.nodes)
              << locked_files_text(context.common, *awaited);
  return report_damage(context, *overview);
}

}  // namespace etcfs::ctl
