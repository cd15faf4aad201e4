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

  void set_locks(const meta::Keys& keys, const meta::RangeReply& reply, Revision at);
  void set_wants(const meta::Keys& keys, const meta::RangeReply& reply, Revision at);
  void apply_lock(const meta::Keys& keys, const meta::WatchEvent& event);
  void apply_want(const meta::Keys& keys, const meta::WatchEvent& event);
};

Request want_of(const meta::KeyValue& kv);

}  // namespace etcfs::cluster
