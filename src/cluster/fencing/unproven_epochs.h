// The epochs that are over, and whose device writes are not known to have ended.
//
// The last heartbeat of such an epoch states how long its writes can take. It stands in beat/<node>
// until the name joins again. A join without a proof keeps it as host/<node>/unproven/<epoch>,
// which only `etcfsctl fenced` deletes (docs/architecture/fencing.md).
#pragma once

#include <string>
#include <vector>

#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::cluster {

struct UnprovenEpoch {
  NodeName node;
  meta::Beat beat;        // its last one
  bool replaced = false;  // the name has joined again

  std::string proving_verb() const;  // of etcfsctl, with its arguments
  std::string why_unbounded() const;
};

meta::PutOp put_unproven(const meta::Keys& keys, const NodeName& node, const meta::Beat& beat);

// Both block. A damaged record under host/ counts as an epoch that states no bound.
Result<std::vector<UnprovenEpoch>> load_unproven(meta::Kv& kv, const meta::Keys& keys,
                                                 Time deadline);
Result<void> forget_unproven(meta::Kv& kv, const meta::Keys& keys, const NodeName& node, Epoch last,
                             Time deadline);

}  // namespace etcfs::cluster
