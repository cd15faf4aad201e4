#include "ctl/volumes/report_verbs.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include "base/text.h"
#include "ctl/replication/links.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"
#include "ctl/volumes/owners.h"
#include "ctl/volumes/schedule_verb.h"
#include "meta/schema/overwrite.h"
#include "replica/site.h"
#include "volume/schedule_rules.h"

namespace etcfs::ctl {
namespace {

std::string volumes_as_json(const std::string& mountpoint,
                            const std::vector<meta::VolumeInfo>& volumes) {
  Json json;
  json.begin_object().begin_array("volumes");
  for (const meta::VolumeInfo& volume : volumes)
    describe(json.begin_object(), path_of(mountpoint, volume), volume).end();
  return json.end().end().text();
}

// The path of each origin of these volumes, or else its name and ID.
std::optional<std::map<SnapshotId, std::string>> describe_origins(
    const std::string& mountpoint, const std::vector<meta::VolumeInfo>& volumes,
    std::ostream& err) {
  std::map<SnapshotId, std::string> texts;
  for (const meta::VolumeInfo& volume : volumes)
    if (const SnapshotId id = volume.record.origin; id.v != 0)
      texts[id] = fmt::format("snapshot {}", id.v);
  if (texts.empty()) return texts;
  volume::Client client(mountpoint);
  auto origins = list_snapshots(
      client, err, {.snapshot = texts.size() == 1 ? texts.begin()->first : SnapshotId{}});
  if (!origins) return std::nullopt;
  std::erase_if(*origins, [&texts](const auto& origin) { return !texts.contains(origin.id); });
  std::set<VolumeId> ids;
  for (const meta::SnapshotInfo& origin : *origins) ids.insert(origin.record.volume);
  const auto homes = live_volumes(client, err, std::move(ids));
  if (!homes) return std::nullopt;
  for (const meta::SnapshotInfo& origin : *origins) {
    const auto home = homes->find(origin.record.volume);
    const std::string path =
        home == homes->end() ? "" : snapshot_path(path_of(mountpoint, home->second), origin);
    texts[origin.id] = !path.empty() ? path
                                     : fmt::format("{}snapshot {}, ID {}",
                                                   origin.record.removed ? "the removed " : "",
                                                   in_quotes(origin.record.name), origin.id.v);
  }
  return texts;
}

std::string volumes_as_table(const std::string& mountpoint,
                             const std::vector<meta::VolumeInfo>& volumes,
                             const std::map<SnapshotId, std::string>& origins) {
  Table table({"USED", "SIZE LIMIT", "INODES", "INODE LIMIT", "METADATA", "CREATED", "PATH"});
  for (const meta::VolumeInfo& volume : volumes) {
    const meta::Volume& record = volume.record;
    std::string where = path_of(mountpoint, volume);
    if (volume.removing)
      where = record.name +
              (record.replaced ? " (state before a rollback, being removed)" : " (being removed)") +
              (volume.waiting_for.empty() ? "" : ", waiting for " + volume.waiting_for);
    else if (where.empty())
      where = fmt::format("{} (in the directory with inode {})", record.name, record.parent.v);
    else if (record.origin.v != 0)
      where += fmt::format(" ({} {})", record.lineage.v == 0 ? "clone of" : "rolled back to",
                           origins.at(record.origin));
    if (record.read_only) where += record.replica.copy_of != 0 ? " (copy)" : " (read-only)";
    if (!record.holds.empty() && !volume.removing) where += " (held)";
    if (record.overwrite)
      where += fmt::format(" (overwrite {})", overwrite_name(*record.overwrite));
    if (cluster_bytes(volume) != 0)
      where += fmt::format(" (clusters {})", human_bytes(cluster_bytes(volume)));
    table.row({size_text(volume.usage.blocks),
               record.limit.blocks == 0 ? "-" : size_text(record.limit.blocks),
               std::to_string(volume.usage.inodes),
               record.limit.inodes == 0 ? "-" : std::to_string(record.limit.inodes),
               metadata_text(volume), utc({.sec = record.created}), where});
  }
  return table.text();
}

std::string files_as_table(const std::string& mountpoint,
                           const std::vector<meta::VolumeInfo>& volumes) {
  Table table({"SIZE", "VOLUME USES", "FILE"});
  for (const meta::VolumeInfo& volume : volumes) {
    const std::string path = path_of(mountpoint, volume), used = size_text(volume.usage.blocks);
    const std::string where = (path.empty() ? volume.record.name : path) + '/';
    for (const auto& [name, size] : volume.root->sizes)
      table.row({human_bytes(size), used, where + name});
    if (volume.root->more) table.row({"-", used, where + "... (it has more names)"});
  }
  return table.text();
}

int run_volume_list(bool with_files, const Common& common, std::ostream& out, std::ostream& err) {
  std::vector<std::string> operands = common.operands;
  const auto directory = resolve_directory(operands[0]);
  if (!directory) return fail(err, directory.message());
  std::optional<MountedVolume> one;
  if (operands.size() > 1) {
    if (!(one = find_volume_operand(operands, err))) return kFailed;
  } else if (const auto named =
                 directory->ino == kRootIno ? Reason::kNotFound : resolve_volume(operands[0])) {
    one = *named;
  }
  volume::Client client(directory->mountpoint);
  const auto volumes =
      one && !with_files
          ? std::optional(std::vector{one->volume})
          : list_volumes(client, err,
                         one ? one->volume.record.lineage_of(one->volume.id) : VolumeId{},
                         with_files);
  if (!volumes) return kFailed;
  if (common.json) {
    out << volumes_as_json(directory->mountpoint, *volumes);
    return 0;
  }
  if (with_files) {
    out << files_as_table(directory->mountpoint, *volumes);
    return 0;
  }
  const auto origins = describe_origins(directory->mountpoint, *volumes, err);
  if (!origins) return kFailed;
  out << volumes_as_table(directory->mountpoint, *volumes, *origins);
  return 0;
}

struct VolumeDetails {
  std::string path, origin;
  meta::VolumeInfo volume;
  std::vector<meta::SnapshotInfo> snapshots;
  std::vector<meta::OwnerInfo> quotas;
  std::vector<replication::Link> links;
};

std::optional<VolumeDetails> read_details(const MountedVolume& found, std::ostream& err) {
  const auto& [mountpoint, volume] = found;
  VolumeDetails details{.path = path_of(mountpoint, volume), .volume = volume};
  volume::Client client(mountpoint);
  auto snapshots = list_snapshots(client, err, {.volume = volume.id, .live_only = true});
  auto origins = snapshots ? describe_origins(mountpoint, {volume}, err) : std::nullopt;
  if (!origins) return std::nullopt;
  details.origin = (*origins)[volume.record.origin];
  details.snapshots = *snapshots;
  volume::sort_oldest_first(details.snapshots);
  std::erase_if(*snapshots, [](const auto& snapshot) { return !snapshot.record.replica; });
  std::ranges::sort(*snapshots, {}, &meta::SnapshotInfo::id);
  if (const auto* shown = replica::shown_snapshot(*snapshots, volume.record)) {
    meta::Amount& limit = details.volume.record.limit;  // a promotion applies these two
    limit.blocks = shown->record.limit.blocks;
    limit.inodes = shown->record.limit.inodes;
  }
  details.links = replication::links_of(mountpoint, volume, *snapshots);

  meta::ControlReply owners = send(client,
                                   {.operation = meta::ControlOperation::kListOwners,
                                    .volume = volume.record.lineage_of(volume.id)},
                                   err);
  if (owners.error != 0) return std::nullopt;
  std::erase_if(owners.owners, [](const auto& owner) { return owner.limit == meta::Amount{}; });
  details.quotas = std::move(owners.owners);
  return details;
}

std::string details_as_json(const VolumeDetails& details) {
  Json json;
  describe(json.begin_object(), details.path, details.volume).begin_array("snapshots");
  for (const meta::SnapshotInfo& snapshot : details.snapshots) json.item(snapshot.record.name);
  add_owners(json.end(), details.quotas);
  replication::add_links(json, details.links);
  return json.end().text();
}

std::string details_as_text(const VolumeDetails& details) {
  const meta::VolumeInfo& volume = details.volume;
  const meta::Volume& record = volume.record;
  std::string text;
  const auto line = [&text](std::string_view name, const std::string& value) {
    text += fmt::format("{:<11}{}\n", name, value.empty() ? "none" : escape_controls(value));
  };
  const auto of = [](std::int64_t limit, const std::string& shown) {
    return limit == 0 ? ", without a limit" : " of " + shown;
  };
  line("volume", details.path.empty() ? record.name : details.path);
  line("created", utc({.sec = record.created}));
  const char* const access = record.read_only ? "read-only" : "writable";
  line("access", record.replica.copy_of != 0 ? "read-only replica" : access);
  line("size",
       size_text(volume.usage.blocks) + of(record.limit.blocks, size_text(record.limit.blocks)));
  line("inodes", std::to_string(volume.usage.inodes) +
                     of(record.limit.inodes, std::to_string(record.limit.inodes)));
  const bool automatic = record.metadata_limit == meta::MetadataLimit::kAutomatic;
  line("metadata", metadata_text(volume) + (automatic ? " (automatic limit)" : ""));
  line("overwrite", volume.overwrite ? std::string(overwrite_name(*volume.overwrite)) : "?");
  line("clusters", cluster_bytes(volume) == 0 ? "" : human_bytes(cluster_bytes(volume)));
  line("origin", details.origin);
  line("holds", fmt::format("{}", fmt::join(record.holds, ", ")));
  line("schedule", schedule_text(record.schedule));
  if (record.replica.copy_of != 0) line("replica", copy_settings_text(record.copy));
  line("snapshots", details.snapshots.empty()
                        ? ""
                        : fmt::format("{}; the newest is {}", details.snapshots.size(),
                                      details.snapshots.back().record.name));
  for (const replication::Link& link : details.links)
    if (!link.peer_name.empty()) line("peer", link.peer_name + " (" + link.peer + ")");
  if (!details.quotas.empty()) text += '\n' + owners_as_table(details.quotas);
  if (!details.links.empty()) text += '\n' + replication::links_as_table(details.links);
  return text;
}

int run_volume_show(const Common& common, std::ostream& out, std::ostream& err) {
  std::vector<std::string> operands = common.operands;
  const auto found = find_volume_operand(operands, err);
  const auto details = found ? read_details(*found, err) : std::nullopt;
  if (!details) return kFailed;
  out << (common.json ? details_as_json(*details) : details_as_text(*details));
  return 0;
}

}  // namespace

Verb volume_list_verb() {
  const auto with_files = std::make_shared<bool>();
  return {
      .name = "list",
      .help = "List the filesystem's volumes with their usage and limits",
      .options = {flag_option("--files", *with_files,
                              "List the files in their root directories with their sizes, without "
                              "disturbing a writer")},
      .positionals = {{"PATH", "The mount point, for all volumes; or one volume"},
                      {"NAME", "Show only this volume in the directory PATH", /*optional=*/true}},
      .run_without_etcd = [with_files](const Common& common, std::ostream& out, std::ostream& err) {
        return run_volume_list(*with_files, common, out, err);
      }};
}

Verb volume_show_verb() {
  return {.name = "show",
          .help = "Show all settings of a volume, with its quotas and replicas",
          .positionals = existing_volume_operands(),
          .run_without_etcd = run_volume_show};
}

}  // namespace etcfs::ctl
