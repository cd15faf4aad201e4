// The replications of a volume, as reports show them.
#pragma once

#include "ctl/volumes/common.h"
#include "replica/site.h"

namespace etcfs::ctl::replication {

struct Link {
  std::string path, role, peer, peer_name;
  std::optional<meta::Snapshot> current;  // that both sides have
  bool unfinished = false;
};

std::vector<Link> links_of(const std::string& mountpoint, const meta::VolumeInfo& volume,
                           const replica::Snapshots& snapshots);
Json& add_links(Json& json, const std::vector<Link>& links);  // as the field "replicas"
std::string links_as_table(const std::vector<Link>& links);

}  // namespace etcfs::ctl::replication
