#include "cluster/locks/mirrors.h"

#include <algorithm>

namespace etcfs::cluster::locks {
namespace {
constexpr Nanos kLoadTimeout = 5s, kReloadInterval = 200ms;
}  // namespace

RequestMirror::RequestMirror(LockStore& store, Lifecycle& lifecycle, const Holders& holders,
                             Listener listener)
    : store_(store),
      lifecycle_(lifecycle),
      holders_(holders),
      listener_(std::move(listener)),
      watch_(store.request_watch([this](const RequestChange& change) { apply(change); },
                                 [this] { lifecycle_.changed().notify_all(); })) {}

Result<void> RequestMirror::load() {
  const Time deadline = rt::now() + kLoadTimeout;
  ETCFS_TRY(LockStore::AllRequests stored, store_.read_all_requests(deadline));
  families_ = std::move(stored.families);
  listener_.reloaded(stored.at);
  return watch_.resume_after(stored.at, deadline);
}

void RequestMirror::run() {
  while (true) {
    lifecycle_.changed().wait([this] { return lifecycle_.ended() || watch_.stale(); });
    if (lifecycle_.ended()) return;
    if (load()) {
      listener_.watch_restored();
    } else if (!lifecycle_.sleep_for(kReloadInterval)) {
      return;
    }
  }
}

const Requests& RequestMirror::of(Family family) const {
  static const Requests kNoRequests;
  const auto it = families_.find(family);
  return it == families_.end() ? kNoRequests : it->second;
}

const Request* RequestMirror::own(Family family) const {
  const Requests& requests = of(family);
  const auto it = requests.find(holders_.self());
  return it == requests.end() ? nullptr : &it->second;
}

bool RequestMirror::requested_by_peer(Family family) const {
  const Requests& requests = of(family);
  return std::any_of(requests.begin(), requests.end(),
                     [this](const auto& item) { return holders_.is_live_peer(item.first); });
}

void RequestMirror::note_answered(Family family, const HolderId& requester, Revision modified) {
  const auto requests = families_.find(family);
  if (requests == families_.end()) return;
  const auto query = requests->second.find(requester);
  if (query != requests->second.end() && query->second.modified == modified)
    query->second.modes = {};
}

void RequestMirror::apply(const RequestChange& change) {
  if (change.request) {
    families_[change.family][change.requester] = *change.request;
  } else if (const auto it = families_.find(change.family); it != families_.end()) {
    it->second.erase(change.requester);
    if (it->second.empty()) families_.erase(it);
    if (change.requester == holders_.self())
      listener_.own_request_deleted(change.family, change.at);
  }
  listener_.changed(change);
}

void FamilyMirror::update(FamilyView read, Revision at) {
  if (state_ != WatchState::kFollowing || at >= records_at_) {
    view_.records = std::move(read.records);
    records_at_ = read_at_ = at;
  }
  if (at >= requests_at_) {
    view_.requests = std::move(read.requests);
    requests_at_ = at;
  }
  if (state_ != WatchState::kBuffering) return;
  state_ = WatchState::kFollowing;
  for (const Batch& batch : std::exchange(buffered_, {})) follow(batch);
}

void FamilyMirror::apply(const RequestChange& change) {
  if (change.at <= requests_at_) return;
  if (change.request)
    view_.requests[change.requester] = *change.request;
  else
    view_.requests.erase(change.requester);
}

Result<void> FamilyMirror::watch(LockStore& store, Family family, rt::Condition& changed) {
  ETCFS_ASSERT(!watching());
  const auto on_batch = [this, &changed](std::vector<RecordChange> changes, Revision complete_to) {
    Batch batch{std::move(changes), complete_to};
    if (state_ != WatchState::kFollowing) return buffered_.push_back(std::move(batch));
    follow(batch);
    if (!batch.changes.empty()) changed.notify_all();
  };
  ETCFS_TRY(watch_, store.watch_records(family, on_batch, [&changed] { changed.notify_all(); }));
  state_ = WatchState::kBuffering;
  return {};
}

void FamilyMirror::close_watch() {
  watch_.reset();
  state_ = WatchState::kClosed;
  buffered_.clear();
}

void FamilyMirror::follow(const Batch& batch) {
  for (const RecordChange& change : batch.changes) {
    if (change.at <= records_at_) continue;
    if (change.record)
      view_.records[change.id] = *change.record;
    else
      view_.records.erase(change.id);
  }
  records_at_ = std::max(records_at_, batch.complete_to);
}

}  // namespace etcfs::cluster::locks
