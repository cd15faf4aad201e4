// Checks the settings of the NFS and Samba servers that export a mount (docs/nfs.md,
// docs/samba.md), and of updatedb.
#pragma once

#include <map>
#include <optional>
#include <string>

#include "ctl/doctor/checks.h"
#include "input/mounts.h"

namespace etcfs::ctl::doctor {

// Each text is empty if this host lacks the server.
struct ServerSettings {
  std::string kernel_exports;             // /var/lib/nfs/etab
  std::string ganesha;                    // ganesha.conf, followed by the files that it includes
  std::optional<std::string> samba = "";  // the output of testparm; absent if that has failed
  bool leases = false;                    // fs.leases-enable
  std::string updatedb;                   // /etc/updatedb.conf
};
ServerSettings read_server_settings();  // blocks the thread

struct ServedMount {
  std::string mountpoint, source, type;
  bool has_uuid = false, rejoins = true, syncs_names = false;
  std::map<NodeName, std::string> sources;  // of the nodes that report theirs
};
ServedMount describe_mount(const input::Mount& mount, const Common& common);

// Adds nothing for a server that exports no part of the mount.
void check_servers(const ServerSettings& servers, const ServedMount& mount, Checks& checks);

}  // namespace etcfs::ctl::doctor
