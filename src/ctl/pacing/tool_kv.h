// ToolKv keeps a command that writes much, such as a restore or a repair, from filling etcd.
//
// The first few kilobytes always pass, so that fencing a node or rescuing etcd never waits. After
// that the command measures and compacts etcd as a node does.
#pragma once

#include "cluster/etcd_care.h"
#include "ctl/session.h"
#include "meta/budget/paced_kv.h"

namespace etcfs::ctl {

// The options that a node with these settings has.
cluster::EtcdCareOptions etcd_care_options(const Common& common);

class ToolKv final : public meta::PacedKv {
 public:
  ToolKv(meta::Kv& kv, meta::Budget& budget, const meta::Keys& keys,
         const cluster::EtcdCareOptions& options)
      : PacedKv(kv, budget), care_(kv, budget, keys, nullptr, nullptr, options) {}

 private:
  Result<void> wait_for_room(const meta::Txn& txn, std::uint64_t bytes, Time deadline) override;
  bool has_filled_etcd() const;

  cluster::EtcdCare care_;
  bool measuring_ = false;
};

}  // namespace etcfs::ctl
