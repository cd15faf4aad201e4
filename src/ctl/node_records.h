// The records of one node name, for the verbs that change them: fence, fenced and forget.
#pragma once

#include <optional>

#include "ctl/session.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {

struct Standing {
  Epoch epoch;
  bool barred = false;
  std::optional<meta::Beat> beat;
  Revision beat_mod, fence_mod;  // 0: absent
  bool holds_epoch() const { return beat && beat->epoch >= epoch; }
};
Result<Standing> look(const Context& context, const NodeName& node);

// A transaction that succeeds only while the records are as in `s`.
meta::Txn if_unchanged(const meta::Keys& keys, const NodeName& node, const Standing& s);

// Returns 0 if every operand names a node of the filesystem. Otherwise it reports the first that
// does not, so that a typing error changes nothing.
int require_known_nodes(const Context& context);

}  // namespace etcfs::ctl
