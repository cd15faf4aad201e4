// Transactions that take a lock record, and what they load in the same round trip.
#include <algorithm>
#include <iterator>

#include "base/assert.h"
#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

using meta::RangeOp;

// True while no key under the prefix has been put after `than` (0: while there is none).
meta::Compare LockService::Impl::none_newer(std::string prefix, Revision than) const {
  meta::Compare c;
  c.target = meta::Compare::Target::kModRevision;
  c.op = meta::Compare::Op::kLess;
  c.end = meta::prefix_end(prefix);
  c.key = std::move(prefix);
  c.number = than.v + 1;
  return c;
}

std::vector<meta::KvOp> LockService::Impl::read_ops(Family family) const {
  const std::string locks = keys.family_locks(family), asked = keys.family_wants(family);
  std::vector<meta::KvOp> ops;
  ops.emplace_back(guard.read());
  ops.emplace_back(RangeOp{locks, meta::prefix_end(locks)});
  ops.emplace_back(RangeOp{asked, meta::prefix_end(asked)});
  return ops;
}

std::string LockService::Impl::key_of(Family family, const RecordId& id) const {
  return id.serial == 0 ? keys.lock(family, id.holder.node, id.holder.epoch)
                        : keys.grant(family, id.holder.node, id.holder.epoch, id.serial);
}

// The whole of what is held in one record; whatever else stands under our name goes.
void LockService::Impl::add_record(std::vector<meta::KvOp>& ops, const Entry& e, const Work* w,
                                   const LockModes& target) {
  ops.emplace_back(
      meta::PutOp{keys.lock(e.family, me.node, me.epoch), meta::encode(record_of(target)), 0});
  std::set<std::uint64_t> serials(e.grants.begin(), e.grants.end());
  if (w)
    for (const auto& [id, lock] : w->view.records)
      if (id.holder == me && id.serial != 0 && id.serial != kMarksSerial) serials.insert(id.serial);
  for (std::uint64_t serial : serials)
    ops.emplace_back(meta::DeleteOp{keys.grant(e.family, me.node, me.epoch, serial), {}});
}

void LockService::Impl::record_taken(Entry& e, const LockModes& target) {
  e.recorded = target;
  e.grants.clear();
}

LockService::Impl::Loads LockService::Impl::add_loads(std::vector<meta::KvOp>& ops, Family family,
                                                      const LockModes& before,
                                                      const LockModes& target) {
  Loads at{ops.size(), {}};
  for (GrantLoader::Read& read : loader.reads(family, before, target, options.load_limit)) {
    at.tags.push_back(read.tag);
    ops.emplace_back(std::move(read.range));
  }
  return at;
}

GrantData LockService::Impl::contents_of(std::vector<meta::OpReply>& ops,
                                         const Loads& loads) const {
  GrantData out;
  ETCFS_ASSERT(loads.first + loads.tags.size() <= ops.size());
  for (std::size_t i = 0; i < loads.tags.size(); ++i) {
    out.ranges.push_back({loads.tags[i], {}});
    if (auto* reply = std::get_if<meta::RangeReply>(&ops[loads.first + i].v))
      out.ranges.back().reply = std::move(*reply);
  }
  return out;
}

// The record stands in etcd and memory follows: client first, then whoever waits.
void LockService::Impl::granted(Entry& e, const LockModes& target, GrantData contents, Nanos cost,
                                bool expected) {
  const LockModes before = e.held;
  e.turn.begin(expected ? Turn::Phase::kAwaited : Turn::Phase::kUnused, cost, rt::now());
  set_held(e, target);
  e.usable = target;
  if (client) client->on_granted(e.family, before, target, std::move(contents));
  settle_waiters(e);
  check_asked(e.family);
  enforce_budget();
}

}  // namespace etcfs::cluster
