// EtcdCare: meets etcd's limits before they hurt (design section 9, "etcd's own limits").
//
// - History. etcd keeps every version of every key until it is compacted. The node whose name comes
//   first among the live ones does that, by revision, leaving some history for those who read at an
//   older revision or resume a watch. Nobody is elected: a second one would do no harm.
// - Room. etcd refuses every put once its database reaches its quota (alarm NOSPACE), and beats are
//   puts. This class measures the database for the meta::Budget, which keeps it below that.
// - Ballast. Once the database is large, some keys without a meaning stand in it. Should the alarm
// come
//   all the same, `etcfsctl rescue` frees them by deletes alone, which etcd then still takes: room
//   for the puts that unlinking needs.
#pragma once

#include <memory>
#include <string_view>

#include "base/result.h"
#include "base/units.h"
#include "cluster/membership.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {
class Budget;
}

namespace etcfs::cluster {

struct EtcdCareOptions {
  std::uint64_t quota_bytes = 2 * kGiB;  // etcd's --quota-backend-bytes
  Nanos poll = std::chrono::seconds(1);
  Nanos compact_every =
      std::chrono::minutes(5);       // where nothing presses; so much history stays, too
  bool use_reported_quota = true;    // instead of quota_bytes, if etcd reports one
  bool external_compaction = false;  // this node never compacts
};

// Servers that have known faults, such as stale reads: before 3.4.42, 3.5.28 and 3.6.9. A
// version that cannot be read is none.
bool known_bad_server(std::string_view version);

// Whether etcd lets this user compact. Compacts nothing. Blocks.
Result<bool> may_compact(meta::Kv& kv, Time deadline);

// Kv::status(), or for a user who may not call that the same from /metrics. Blocks.
Result<meta::Kv::Status> database_status(meta::Kv& kv, Time deadline);
// The quota that a node with these options assumes. Blocks.
std::uint64_t effective_quota(meta::Kv& kv, const meta::Kv::Status& status,
                              const EtcdCareOptions& options, Time deadline);

class EtcdCare {
 public:
  // A tool has neither `guard` nor `membership`. It compacts only near the quota.
  EtcdCare(meta::Kv& kv, meta::Budget& budget, const meta::Keys& keys, const meta::Guard* guard,
           const Membership* membership, EtcdCareOptions options);
  ~EtcdCare();
  void start();  // does not block
  void stop();   // does not block

  // No room for more records: what makes some answers kMetadataFull.
  bool full() const;
  // The size of etcd's database at the last poll, and how much it may grow until full().
  std::uint64_t used_bytes() const;
  std::uint64_t available_bytes() const;
  std::uint64_t quota_bytes() const;

  meta::Budget& budget() const;
  bool reachable() const;  // false if the last poll has failed

  // Has the history compacted and the live size measured, if this node can. Does not block.
  void request_compaction();
  bool compaction_requested() const;

  void publish_metrics() const;  // brings the gauges up to date; does not block

  struct Impl;

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::cluster
