#include "meta/recovering_watch.h"

#include <utility>

#include "rt/rt.h"

namespace etcfs::meta {

RecoveringWatch::RecoveringWatch(Kv& kv, std::string key, std::string end, OnBatch on_batch,
                                 OnStale on_stale)
    : kv_(kv),
      key_(std::move(key)),
      end_(std::move(end)),
      on_batch_(std::move(on_batch)),
      on_stale_(std::move(on_stale)) {}

Result<void> RecoveringWatch::ensure(Time deadline) {
  return stale_ ? start(Revision{}, deadline) : Result<void>();
}

Result<void> RecoveringWatch::ensure_patiently(const std::function<Result<void>()>& go_on) {
  constexpr Nanos kOneTry = 5s, kPause = 100ms;
  while (stale_) {
    ETCFS_CHECK(go_on());
    if (!start(Revision{}, rt::now() + kOneTry)) rt::sleep_for(kPause);
  }
  return {};
}

Result<void> RecoveringWatch::resume_after(Revision read_at, Time deadline) {
  return start(Revision{read_at.v + 1}, deadline);
}

void RecoveringWatch::stop() {
  watch_.reset();
  stale_ = true;
}

Result<void> RecoveringWatch::start(Revision from, Time deadline) {
  stop();
  const auto on_lost = [this] {
    stale_ = true;
    if (on_stale_) on_stale_();
  };
  ETCFS_TRY(watch_, kv_.watch(key_, end_, from, on_batch_, on_lost, deadline));
  stale_ = false;
  return {};
}

}  // namespace etcfs::meta
