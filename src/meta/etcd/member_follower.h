// MemberFollower: keeps a connection's endpoints, and the file of EtcdOptions::members_file, equal
// to etcd's voting members. etcd has no watch for them, so it polls.
#pragma once

#include <string>
#include <vector>

#include "meta/etcd/connection.h"
#include "rt/periodic.h"
#include "rt/worker.h"

namespace etcfs::meta::etcd {

class MemberFollower {
 public:
  explicit MemberFollower(Connection& connection);

 private:
  void poll();
  void store(std::vector<std::string> endpoints);

  Connection& connection_;
  std::vector<std::string> stored_;
  std::shared_future<Result<void>> storing_;
  bool warned_ = false;
  rt::Periodic task_;
};

}  // namespace etcfs::meta::etcd
