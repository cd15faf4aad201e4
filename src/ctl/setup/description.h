// The description of a cluster that `etcfsctl cluster` manages
// (docs/architecture/cluster-setup.md). etcd has the current one, and each host keeps the newest
// that it has seen.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/result.h"

namespace etcfs::ctl::setup {

inline constexpr std::uint16_t kDefaultPort = 24398;  // etcd's peers use the next one
inline constexpr std::string_view kUserPrefix = "etcfs-host-";
inline constexpr std::string_view kChosenFenceAgent = "auto";

enum class Stage { kJoining, kActive, kLeaving };

struct Host {
  std::string name;     // also that of its node and its etcd member
  std::string id;       // a replacement has another one
  std::string ssh;      // the destination; empty if the host was set up from a file
  std::string address;  // an IP address
  bool disk = true, member = false;
  bool founder = false;  // it is one of Description::founders
  Stage stage = Stage::kJoining;
  std::int64_t certificates_expire = 0;  // Unix time

  std::string user() const;  // in etcd, and the common name of its client certificate
  bool operator==(const Host&) const = default;
};

struct Description {
  std::string id;             // empty: there is no description
  std::int64_t revision = 0;  // of its key in etcd; 0 before it is stored

  std::string token;  // decides etcd's cluster id
  std::uint64_t recoveries = 0;
  std::string seed;        // the id of the host whose data the last recovery took
  bool unchecked = false;  // since the last recovery; no host mounts before `etcfsctl check`
  std::uint16_t port = kDefaultPort;
  std::uint64_t quota_bytes = 0;
  std::uint64_t members_wanted = 3;
  std::string founders;  // etcd's --initial-cluster

  std::string fs, device, mountpoint, mount_options;
  std::string fence_agent;      // kChosenFenceAgent only until the filesystem is made
  std::uint64_t qualified = 0;  // hosts that have tested the disk together with the first
  std::string uuid;             // as text; it is stored before mkfs begins
  bool formatted = false;

  std::vector<Host> hosts;
  std::vector<std::string> removed;  // names, so that a repeated removal succeeds
  std::vector<std::string> revoked;  // the ids of all former hosts

  const Host* find(const std::string& host_id) const;
  Host* find(const std::string& host_id);
  const Host* named(const std::string& name) const;  // of two, the one that is not leaving
  std::vector<Host> active() const;
  std::vector<Host> staying() const;     // all that are not leaving
  std::vector<Host> disk_hosts() const;  // of those
  std::string backup_host() const;       // the name of the first of those
  std::size_t member_count() const;      // of those that stay

  void erase_hosts(const std::function<bool(const Host&)>& is_gone);
  // The ids whose member certificates etcd must refuse: of former hosts, and of those that are no
  // members. The latter have one so that a removal can make them members without the CA's key.
  std::vector<std::string> barred() const;

  std::string client_url(const Host& host) const;
  std::string peer_url(const Host& host) const;
  std::vector<std::string> endpoints() const;  // of all members, also joining and leaving ones

  bool is_newer_than(const Description& other) const;
  // Its texts go into paths, URLs and configuration files.
  Result<void> validate() const;
  Result<void> validate_filesystem() const;  // the part that the user types
  bool operator==(const Description&) const = default;
};

std::string new_id();                                  // needs a runtime
bool is_ssh_destination(std::string_view text);        // [USER@]HOST
std::string names_of(const std::vector<Host>& hosts);  // "a, b"

}  // namespace etcfs::ctl::setup
