#include "cluster/lock_view.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::cluster {
namespace {

const LockModes kAll{LockMode::kExclusive, LockMode::kExclusive};

Record lock_of(const meta::KeyValue& kv) {
  const Result<meta::LockRecord> record = meta::decode_lock(kv.value);
  if (!record) {
    ETCFS_LOG_WARN("unreadable lock record", log::field("key", kv.key));
    return {kAll, kAll.files, kv.mod_revision};
  }
  return {modes_of(*record), FileModes::of(record->in_place), kv.mod_revision};
}

}  // namespace

Request want_of(const meta::KeyValue& kv) {
  const Result<meta::LockRecord> record = meta::decode_lock(kv.value);
  return {record ? modes_of(*record) : kAll, record ? record->serial : 0, kv.create_revision,
          kv.mod_revision};
}

void WatchedView::set_locks(const meta::Keys& keys, const meta::RangeReply& reply, Revision at) {
  if (at < locks_at) return;
  records.clear();
  locks_at = locks_read_at = at;
  for (const meta::KeyValue& kv : reply.kvs)
    if (const auto id = keys.parse_lock(kv.key))
      records.insert_or_assign({{id->node, id->epoch}, id->serial}, lock_of(kv));
}

void WatchedView::set_wants(const meta::Keys& keys, const meta::RangeReply& reply, Revision at) {
  if (at < wants_at) return;
  requests.clear();
  wants_at = at;
  for (const meta::KeyValue& kv : reply.kvs)
    if (const auto id = keys.parse_want(kv.key))
      requests.insert_or_assign({id->node, id->epoch}, want_of(kv));
}

void WatchedView::apply_lock(const meta::Keys& keys, const meta::WatchEvent& event) {
  const auto id = keys.parse_lock(event.kv.key);
  if (!id || event.kv.mod_revision <= locks_at) return;
  if (event.type == meta::WatchEvent::Type::kDelete)
    records.erase({{id->node, id->epoch}, id->serial});
  else
    records.insert_or_assign({{id->node, id->epoch}, id->serial}, lock_of(event.kv));
}

void WatchedView::apply_want(const meta::Keys& keys, const meta::WatchEvent& event) {
  const auto id = keys.parse_want(event.kv.key);
  if (!id || event.kv.mod_revision <= wants_at) return;
  if (event.type == meta::WatchEvent::Type::kDelete)
    requests.erase({id->node, id->epoch});
  else
    requests.insert_or_assign({id->node, id->epoch}, want_of(event.kv));
}

}  // namespace etcfs::cluster
