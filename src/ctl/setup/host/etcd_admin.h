// EtcdAdmin: the cluster's etcd as this host administers it, through the etcdctl of the package
// etcfs-etcd. Each method makes one attempt. kInvalid marks a failure that a repeat cannot cure.
#pragma once

#include <functional>
#include <optional>

#include "ctl/session.h"
#include "ctl/setup/host/installation.h"

namespace etcfs::ctl::setup {

class EtcdAdmin {
 public:
  EtcdAdmin(const Programs& programs, Installation& installation)
      : programs_(programs), installation_(installation) {}

  // Without an endpoint it uses all members. kAccess: etcd does not know this host's user.
  // kMetadataFull: it has reached its quota.
  Result<std::string> call(Arguments arguments, const std::string& endpoint = {}, Nanos limit = 3s,
                           std::string_view input = {}) const;
  Common connection() const;  // for run_session()

  // --- The description. The installation adopts whatever these read or write.
  // `stale` reads one member's copy, which needs no quorum.
  Result<std::optional<Description>> load(bool stale = false, const std::string& endpoint = {});
  Result<void> refresh();  // fails if there is none
  // kConflict unless the stored one has the same revision, or the same contents already.
  Result<void> store(Description description);
  Result<void> update(const std::function<void(Description&)>& change);

  // --- Members
  Result<std::vector<Member>> list_members() const;
  Result<std::vector<Member>> examine_members() const;  // with their status
  void examine(Member& member) const;
  // Saves the others an election before this member goes away.
  void take_leadership_from(const std::vector<Member>& members, const std::string& peer_url) const;

  // --- Users
  Result<void> enable_authentication() const;
  // Creates the users of the description's hosts, and deletes those of other hosts.
  Result<void> follow_hosts();

 private:
  Result<void> add_user(const std::string& name) const;
  std::vector<std::string> endpoints() const;

  const Programs& programs_;
  Installation& installation_;
};

}  // namespace etcfs::ctl::setup
