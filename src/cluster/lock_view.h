// What stands in etcd under one family.
#pragma once

#include <compare>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "cluster/lock_service.h"
#include "cluster/locks/family_view.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::cluster {

using namespace locks;

// lock/<family>/ and want/<family>/ as of a revision each. An unreadable record counts as X of all.
struct WatchedView : FamilyView {
  Revision locks_at, wants_at;
  // Of the last read of lock/<family>/. A taking compares with this, not with locks_at: a server
  // that loses an event of a watch may delay us, and never makes two nodes hold X.
  Revision locks_read_at;

  void update(FamilyView read, Revision at);
  void follow(const std::vector<RecordChange>& changes, Revision complete_to);
  void apply(const RequestChange& change);
};

}  // namespace etcfs::cluster
