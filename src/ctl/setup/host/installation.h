// Installation: the files and systemd units that make this host a part of a cluster.
#pragma once

#include <string>

#include "ctl/process/programs.h"
#include "ctl/setup/messages.h"

namespace etcfs::ctl::setup {

inline const std::string kEtcdPrograms = "/usr/libexec/etcfs-etcd/";
inline const std::string kEtcdAccount = "etcfs-etcd", kMemberUnit = "etcfs-etcd.service";
inline const std::string kCaFile = "/etc/etcfs/cluster/ca.pem",
                         kClientFile = "/etc/etcfs/cluster/client.pem",
                         kMemberFile = "/etc/etcfs-etcd/member.pem",
                         kMemberCaFile = "/etc/etcfs-etcd/ca.pem",
                         kRevocationFile = "/etc/etcfs-etcd/revoked.pem",
                         kMemberSettings = "/etc/etcfs-etcd/environment";

std::string config_file_of(const Description& description);
std::string members_file_of(const Description& description);
std::string mount_service_of(const Description& description);
Result<void> write_revocations(const Description& description);  // etcd needs no restart
bool file_exists(const std::string& path);
Result<void> sync_filesystem_of(const std::string& path);

class Installation {
 public:
  explicit Installation(const Programs& programs) : programs_(programs) {}

  Result<void> load(bool locked);  // without the host's lock, changes stay in memory
  bool exists() const { return !state_.host.empty(); }
  const Installed& state() const { return state_; }
  const Description& description() const { return state_.description; }
  Result<Host> host() const;  // fails if the cluster has removed it

  // For a host that is installed already, it only renews the certificates.
  Result<void> install(const Request& request);
  Result<void> adopt(const Description& description);  // if it is newer, and of this cluster
  Result<void> note_started(const std::string& data_directory);
  Result<void> note_guarded(const std::string& mountpoint);
  // Makes the files, and the duty to back up, follow the description.
  Result<void> follow_description();
  // The mount has ended. The member's data stays.
  Result<void> uninstall();

  Result<std::string> systemctl(Arguments arguments) const;
  // Both are durable, and accept a unit that is in that state already.
  Result<void> enable(const std::string& unit) const;
  Result<void> disable_and_stop(const std::string& unit) const;
  std::string last_message_of(const std::string& unit) const;

 private:
  Result<void> save(Installed state);
  Result<std::string> backup_unit() const;  // without its suffix
  Result<void> assign_backup();

  const Programs& programs_;
  Installed state_;
  bool locked_ = false;
};

}  // namespace etcfs::ctl::setup
