#include "fs/mount/decision_publisher.h"

#include <utility>

#include "meta/schema/sharing.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPublishDelay = 100ms, kMinPublishPause = 500ms, kMaxPublishPause = 3s;

}  // namespace

void DecisionPublisher::start() {
  d_.decisions.on_change = [this] {
    changed_ = true;
    if (!d_.lifecycle.closed() && !std::exchange(running_, true))
      d_.lifecycle.spawn([this] { run(); });
  };
}

void DecisionPublisher::run() {
  Time last = rt::now() - kMaxPublishPause;
  while ((published_ || changed_) && d_.lifecycle.sleep_for(kPublishDelay)) {
    if (rt::now() < last + (changed_ ? kMinPublishPause : kMaxPublishPause)) continue;
    changed_ = false;
    if (published_ || !d_.decisions.all().empty()) (void)publish();  // the next round tries again
    last = rt::now();
  }
  running_ = false;
}

Result<void> DecisionPublisher::publish() {
  const std::string key = meta::sharing_prefix(d_.keys) + d_.guard.node();
  ETCFS_TRY(const auto reply, d_.reader.range({.key = key}));
  const meta::KeyValue stored = reply.kvs.empty() ? meta::KeyValue{} : reply.kvs.front();
  const meta::SharingRecord record{.epoch = d_.guard.epoch(), .decisions = d_.decisions.all()};
  const bool empty = record.decisions.empty();
  const std::string value = empty ? "" : meta::encode_sharing(record);
  published_ = !empty || !stored.value.empty();
  if (value == stored.value || d_.membership.lease() == 0) return {};
  meta::Txn txn{.compares = {unchanged(key, stored.mod_revision)}};
  if (empty)
    txn.success.emplace_back(meta::DeleteOp{key, {}});
  else
    txn.success.emplace_back(meta::PutOp{key, value, d_.membership.lease()});
  ETCFS_CHECK(d_.writer.attempt(std::move(txn)));
  return {};
}

}  // namespace etcfs::fs
