// etcfsctl volume promote, volume replicas and volume unreplicate.
#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/replication/links.h"
#include "ctl/replication/local_mount.h"
#include "ctl/replication/verbs.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"

namespace etcfs::ctl::replication {
namespace {

struct LinkOptions {
  std::string peer;
  bool dry_run = false;
};

// One run of a verb. Each method returns the text for standard output.
class LinkCommand {
 public:
  LinkCommand(const Common& common, const LinkOptions& options, std::ostream& err)
      : operands_(common.operands),
        path_(common.operands[0]),
        json_(common.json),
        dry_run_(options.dry_run),
        peer_(options.peer),
        err_(err) {}

  Result<std::string> list() {
    ETCFS_TRY(const MountedDirectory directory, resolve_directory(path_));
    replica::Site site(std::make_shared<LocalMount>(directory.mountpoint, progress_));
    std::vector<meta::VolumeInfo> volumes;
    if (directory.ino == kRootIno) {
      ETCFS_CHECK(site.select({}));
      ETCFS_TRY(auto reply, site.call({.operation = meta::ControlOperation::kListVolumes}));
      volumes = std::move(reply.volumes);
    } else {
      ETCFS_TRY(const MountedVolume found, resolve_volume(path_));
      ETCFS_CHECK(site.select(found.volume));
      volumes = {found.volume};
    }
    std::vector<Link> links;
    for (const meta::VolumeInfo& volume : volumes)
      if (!volume.removing)
        std::ranges::move(links_of(directory.mountpoint, volume, site.snapshots()),
                          std::back_inserter(links));
    std::ranges::stable_sort(links, {}, &Link::path);
    Json json;
    return json_ ? add_links(json.begin_object(), links).end().text() : links_as_table(links);
  }

  Result<std::string> promote() {
    std::vector<std::string> operands = operands_;
    split_snapshot_path(operands);
    ETCFS_TRY(const MountedVolume found, resolve_volume(operands[0]));
    replica::Site site(std::make_shared<LocalMount>(found.mountpoint, progress_));
    meta::ControlRequest request{.operation = meta::ControlOperation::kPromoteCopy,
                                 .volume = found.volume.id};
    if (operands.size() > 1) {
      request.operation = meta::ControlOperation::kPromoteSnapshot;
      ETCFS_TRY(request.snapshot, snapshot_named(site, found.volume, operands[1]));
    }
    ETCFS_TRY(const meta::ControlReply reply, site.call(request));
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const meta::Snapshot& snapshot = reply.snapshots.at(0).record;
    discard_staged(found.mountpoint, volume.record.lineage_of(volume.id));
    const std::string path = path_of(found.mountpoint, volume);
    const std::string taken =
        utc({.sec = snapshot.replica ? snapshot.replica->taken : snapshot.created});
    if (!json_)
      return fmt::format("promoted volume {}; it has the files of {}\n", escape_controls(path),
                         taken);
    Json json;
    add_fields(json.begin_object(), volume);
    json.field("path", path).field("snapshot", snapshot.name).field("taken", taken);
    return json.end().text();
  }

  Result<std::string> unreplicate() {
    ETCFS_TRY(const MountedVolume found, resolve_volume(path_));
    replica::Site site(std::make_shared<LocalMount>(found.mountpoint, progress_));
    ETCFS_CHECK(site.select(found.volume));
    const std::uint64_t copy_of = found.volume.record.replica.copy_of;
    std::set<std::uint64_t> links;
    for (const meta::SnapshotInfo& snapshot : site.snapshots())
      if (const auto& mark = *snapshot.record.replica; peer_.empty() || mark.peer == peer_)
        links.insert(mark.link);
    if (copy_of != 0 && peer_.empty()) links.insert(copy_of);  // it may have no snapshot yet
    if (links.empty())
      return invalid(path_ + (peer_.empty() ? " is not replicated" : " has no such peer") +
                     "; see etcfsctl volume replicas");
    if (links.size() > 1 && peer_.empty())
      return invalid(path_ + " has several peers: pass --peer; see etcfsctl volume replicas");
    const bool ends_copy = links.erase(copy_of) > 0;  // whose snapshots have its files, and stay
    const auto unwanted = [&links](const meta::SnapshotInfo& snapshot) {
      return links.contains(snapshot.record.replica->link);
    };
    if (dry_run_) return report_end(site.preview_drop(unwanted));
    for (const meta::SnapshotInfo& snapshot : site.snapshots())
      if (ends_copy && snapshot.record.replica->link == copy_of)
        ETCFS_CHECK(site.release(snapshot));
    replica::Dropped dropped;
    ETCFS_CHECK(site.drop(unwanted, dropped));
    if (links.empty() || copy_of == 0) discard_staged(found.mountpoint, site.lineage());
    return report_end(dropped);
  }

 private:
  static Result<SnapshotId> snapshot_named(replica::Site& site, const meta::VolumeInfo& volume,
                                           const std::string& name) {
    ETCFS_TRY(const meta::ControlReply reply,
              site.call({.operation = meta::ControlOperation::kListSnapshots,
                         .name = name,
                         .volume = volume.id,
                         .live_only = true}));
    for (const meta::SnapshotInfo& snapshot : reply.snapshots)
      if (snapshot.record.name == name) return snapshot.id;
    return invalid("the replica has no snapshot " + in_quotes(name));
  }

  std::string report_end(const replica::Dropped& dropped) const {
    for (const std::string& warning : dropped.warnings)
      err_ << "etcfsctl: warning: " << escape_controls(warning) << '\n';
    if (Json json; json_) {
      json.begin_object().field("removed_snapshots", std::uint64_t{dropped.names.size()});
      json.begin_array("snapshots");
      for (const std::string& name : dropped.names) json.item(name);
      return json.end().field("dry_run", dry_run_).end().text();
    }
    std::string text =
        dry_run_ ? fmt::format("would end the replication of {}\n", escape_controls(path_))
                 : fmt::format("ended the replication of {} (removed snapshots: {})\n",
                               escape_controls(path_), dropped.names.size());
    for (const std::string& name : dropped.names)
      text += fmt::format("{} snapshot {}\n", dry_run_ ? "would remove" : "removed",
                          escape_controls(name));
    return text;
  }

  const std::vector<std::string>& operands_;
  const std::string& path_;
  const bool json_, dry_run_;
  const std::string peer_;
  std::ostream& err_;
  Progress progress_{err_};
};

Verb with_link_method(Verb verb, Result<std::string> (LinkCommand::*method)(),
                      std::shared_ptr<LinkOptions> options = std::make_shared<LinkOptions>()) {
  verb.run_without_etcd = [method, options = std::move(options)](
                              const Common& common, std::ostream& out, std::ostream& err) {
    const Result<std::string> text = (LinkCommand(common, *options, err).*method)();
    if (!text) return fail(err, text.message());
    out << *text;
    return 0;
  };
  return verb;
}

}  // namespace
}  // namespace etcfs::ctl::replication

namespace etcfs::ctl {

Verb volume_promote_verb() {
  return replication::with_link_method(
      {.name = "promote",
       .help = "Turn a replica into a writable volume",
       .positionals = {{"PATH", "The replica, or one of its snapshots"},
                       {"SNAPSHOT",
                        "Take the files of this snapshot (default: the newest transfer)",
                        /*optional=*/true}}},
      &replication::LinkCommand::promote);
}

Verb volume_replicas_verb() {
  return replication::with_link_method(
      {.name = "replicas",
       .help = "Show the replicated volumes and replicas with their lag",
       .positionals = {{"PATH", "A volume, or the mount point for all"}}},
      &replication::LinkCommand::list);
}

Verb volume_unreplicate_verb() {
  const auto options = std::make_shared<replication::LinkOptions>();
  return replication::with_link_method(
      {.name = "unreplicate",
       .help = "End a replication on this side, and give up the snapshots that it keeps",
       .options = {text_option("--peer", "PEER", options->peer,
                               "As 'volume replicas' shows it; needed if there are several"),
                   dry_run_option(options->dry_run)},
       .positionals = {{"PATH", "The volume or the replica"}}},
      &replication::LinkCommand::unreplicate, options);
}

}  // namespace etcfs::ctl
