#include "ctl/replication/links.h"

#include <fmt/format.h>

#include <algorithm>

#include "ctl/replication/staging_directory.h"
#include "ctl/volumes/inventory.h"

namespace etcfs::ctl::replication {
namespace {

std::uint64_t lag_seconds(const meta::Snapshot& snapshot) {
  const std::int64_t now = rt::Runtime::current().wall_now().sec;
  return static_cast<std::uint64_t>(now -
                                    std::clamp<std::int64_t>(snapshot.replica->taken, 0, now));
}

}  // namespace

std::vector<Link> links_of(const std::string& mountpoint, const meta::VolumeInfo& volume,
                           const replica::Snapshots& snapshots) {
  const std::uint64_t copy_of = volume.record.replica.copy_of;
  std::map<std::uint64_t, Link> found;
  if (copy_of != 0)
    found[copy_of].unfinished = has_staged(mountpoint, volume.record.lineage_of(volume.id));
  for (const meta::SnapshotInfo& snapshot : snapshots) {
    if (snapshot.record.volume != volume.record.lineage_of(volume.id)) continue;
    const meta::ReplicaMark& mark = *snapshot.record.replica;
    Link& link = found[mark.link];
    if (link.peer.empty()) link.peer = mark.peer;
    if (link.peer_name.empty()) link.peer_name = mark.peer_name;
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

Json& add_links(Json& json, const std::vector<Link>& links) {
  json.begin_array("replicas");
  for (const Link& link : links) {
    json.begin_object().field("path", link.path).field("role", link.role);
    link.peer.empty() ? json.null_field("peer") : json.field("peer", link.peer);
    link.peer_name.empty() ? json.null_field("peer_name") : json.field("peer_name", link.peer_name);
    if (link.current) {
      json.field("snapshot", link.current->name);
      json.field("taken", utc({.sec = link.current->replica->taken}));
      json.field("lag_seconds", lag_seconds(*link.current));
    } else {
      json.null_field("snapshot").null_field("taken").null_field("lag_seconds");
    }
    json.field("unfinished", link.unfinished).end();
  }
  return json.end();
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

}  // namespace etcfs::ctl::replication
