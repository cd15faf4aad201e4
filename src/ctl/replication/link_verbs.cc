// etcfsctl volume promote, volume replicas and volume unreplicate.
#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/replication/site.h"
#include "ctl/replication/staging_file.h"
#include "ctl/replication/verbs.h"
#include "ctl/volumes/inventory.h"

namespace etcfs::ctl::replication {
namespace {

struct Link {
  std::string path, role, peer;
  std::optional<meta::Snapshot> current;  // that both sides have
  bool unfinished = false;
};

std::vector<Link> links_of(const std::string& mountpoint, const meta::VolumeInfo& volume,
                           const Snapshots& snapshots) {
  const std::uint64_t copy_of = volume.record.replica.copy_of;
  std::map<std::uint64_t, Link> found;
  if (copy_of != 0)
    found[copy_of].unfinished = has_staged(mountpoint, volume.record.lineage_of(volume.id));
  for (const meta::SnapshotInfo& snapshot : snapshots) {
    if (snapshot.record.volume != volume.record.lineage_of(volume.id)) continue;
    const meta::ReplicaMark& mark = *snapshot.record.replica;
    Link& link = found[mark.link];
    if (link.peer.empty()) link.peer = mark.peer;
    if (link.current) continue;
    if (mark.state == meta::ReplicaState::kSending)
      link.unfinished = true;
    else
      link.current = snapshot.record;
  }
  std::vector<Link> links;
  for (auto& [id, link] : found) {
    const bool received = link.current && link.current->is_received();
    link.path = path_of(mountpoint, volume);
    link.role = id == copy_of ? "copy" : received ? "promoted" : "source";
    links.push_back(std::move(link));
  }
  std::ranges::stable_sort(links, {}, &Link::peer);
  return links;
}

std::uint64_t lag_seconds(const meta::Snapshot& snapshot) {
  const std::int64_t now = rt::Runtime::current().wall_now().sec;
  return static_cast<std::uint64_t>(now -
                                    std::clamp<std::int64_t>(snapshot.replica->taken, 0, now));
}

std::string links_as_json(const std::vector<Link>& links) {
  Json json;
  json.begin_object().begin_array("replicas");
  for (const Link& link : links) {
    json.begin_object().field("path", link.path).field("role", link.role);
    link.peer.empty() ? json.null_field("peer") : json.field("peer", link.peer);
    if (link.current) {
      json.field("snapshot", link.current->name);
      json.field("taken", utc({.sec = link.current->replica->taken}));
      json.field("lag_seconds", lag_seconds(*link.current));
    } else {
      json.null_field("snapshot").null_field("taken").null_field("lag_seconds");
    }
    json.field("unfinished", link.unfinished).end();
  }
  return json.end().end().text();
}

std::string links_as_table(const std::vector<Link>& links) {
  Table table({"ROLE", "TAKEN", "LAG", "PEER", "PATH"});
  for (const Link& link : links) {
    const std::uint64_t lag = link.current ? lag_seconds(*link.current) : 0;
    table.row(
        {link.role, link.current ? utc({.sec = link.current->replica->taken}) : "never",
         link.current ? fmt::format("{}:{:02}:{:02}", lag / 3600, lag / 60 % 60, lag % 60) : "-",
         link.peer.empty() ? "-" : link.peer,
         link.path + (link.unfinished ? " (unfinished transfer)" : "")});
  }
  return table.text();
}

// One run of a verb. Each method returns the text for standard output.
class LinkCommand {
 public:
  LinkCommand(const Common& common, std::string peer, std::ostream& err)
      : path_(common.operands[0]), json_(common.json), peer_(std::move(peer)), err_(err) {}

  Result<std::string> list() {
    ETCFS_TRY(const MountedDirectory directory, resolve_directory(path_));
    Site site(directory.mountpoint, progress_);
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
    return json_ ? links_as_json(links) : links_as_table(links);
  }

  Result<std::string> promote() {
    ETCFS_TRY(const MountedVolume found, resolve_volume(path_));
    Site site(found.mountpoint, progress_);
    ETCFS_TRY(
        const meta::ControlReply reply,
        site.call({.operation = meta::ControlOperation::kPromoteCopy, .volume = found.volume.id}));
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const meta::Snapshot& snapshot = reply.snapshots.at(0).record;
    discard_staged(found.mountpoint, volume.record.lineage_of(volume.id));
    const std::string path = path_of(found.mountpoint, volume);
    const std::string taken = utc({.sec = snapshot.replica->taken});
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
    Site site(found.mountpoint, progress_);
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
    if (links.erase(copy_of) > 0)  // its snapshots have the copy's files, so they stay
      for (const meta::SnapshotInfo& snapshot : site.snapshots())
        if (snapshot.record.replica->link == copy_of) ETCFS_CHECK(site.release(snapshot));
    const std::size_t before = site.snapshots().size();
    ETCFS_TRY(const auto warnings, site.drop([&links](const meta::SnapshotInfo& snapshot) {
      return links.contains(snapshot.record.replica->link);
    }));
    for (const std::string& warning : warnings)
      err_ << "etcfsctl: warning: " << escape_controls(warning) << '\n';
    if (links.empty() || copy_of == 0) discard_staged(found.mountpoint, site.lineage());
    const std::uint64_t removed = before - site.snapshots().size() - warnings.size();
    if (json_) return Json().begin_object().field("removed_snapshots", removed).end().text();
    return fmt::format("ended the replication of {} (removed snapshots: {})\n",
                       escape_controls(path_), removed);
  }

 private:
  const std::string& path_;
  const bool json_;
  const std::string peer_;
  std::ostream& err_;
  Progress progress_{err_};
};

Verb with_link_method(Verb verb, Result<std::string> (LinkCommand::*method)(),
                      std::shared_ptr<std::string> peer = std::make_shared<std::string>()) {
  verb.run_without_etcd = [method, peer = std::move(peer)](const Common& common, std::ostream& out,
                                                           std::ostream& err) {
    const Result<std::string> text = (LinkCommand(common, *peer, err).*method)();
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
  return replication::with_link_method({.name = "promote",
                                        .help = "Turn a replicated copy into a writable volume",
                                        .positionals = {{"PATH", "The copy"}}},
                                       &replication::LinkCommand::promote);
}

Verb volume_replicas_verb() {
  return replication::with_link_method(
      {.name = "replicas",
       .help = "Show the replicated volumes and copies with their lag",
       .positionals = {{"PATH", "A volume, or the mount point for all"}}},
      &replication::LinkCommand::list);
}

Verb volume_unreplicate_verb() {
  const auto peer = std::make_shared<std::string>();
  return replication::with_link_method(
      {.name = "unreplicate",
       .help = "End a replication on this side, and give up the snapshots that it holds",
       .options = {text_option("--peer", "PEER", *peer,
                               "As 'volume replicas' shows it; needed if there are several")},
       .positionals = {{"PATH", "The volume or the copy"}}},
      &replication::LinkCommand::unreplicate, peer);
}

}  // namespace etcfs::ctl
