#include "cluster/lock_view.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::cluster {

void WatchedView::update(FamilyView read, Revision at) {
  if (at >= locks_at) {
    records = std::move(read.records);
    locks_at = locks_read_at = at;
  }
  if (at >= wants_at) {
    requests = std::move(read.requests);
    wants_at = at;
  }
}

void WatchedView::follow(const std::vector<RecordChange>& changes, Revision complete_to) {
  for (const RecordChange& change : changes) {
    if (change.at <= locks_at) continue;
    if (change.record)
      records[change.id] = *change.record;
    else
      records.erase(change.id);
  }
  locks_at = std::max(locks_at, complete_to);
}

void WatchedView::apply(const RequestChange& change) {
  if (change.at <= wants_at) return;
  if (change.request)
    requests[change.requester] = *change.request;
  else
    requests.erase(change.requester);
}

}  // namespace etcfs::cluster
