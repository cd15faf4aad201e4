// Encoding of plock/<ino>, which records.h declares.
#include <algorithm>

#include "etcfs.pb.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::meta {
namespace {

void put_advisory(pb::AdvisoryLock& m, const AdvisoryLock& v) {
  m.set_node(v.node);
  m.set_epoch(v.epoch.v);
  m.set_flock(v.flock);
  m.set_exclusive(v.exclusive);
  m.set_start(v.start);
  m.set_beyond(v.end + 1);  // 0: to the end
  m.set_owner(v.owner);
  m.set_pid(v.pid);
  m.set_serial(v.serial);
  m.set_ticket(v.ticket);
}

bool get_advisory(const pb::AdvisoryLock& m, AdvisoryLock& v) {
  v.node = m.node();
  v.epoch = Epoch{m.epoch()};
  v.flock = m.flock();
  v.exclusive = m.exclusive();
  v.start = m.start();
  v.end = m.beyond() - 1;
  v.owner = m.owner();
  v.pid = m.pid();
  v.serial = m.serial();
  v.ticket = m.ticket();
  return valid_node_name(v.node) && v.epoch != Epoch{} && v.start <= v.end;
}

}  // namespace

std::string encode(const AdvisoryLocks& v) {
  pb::AdvisoryLocks m;
  for (const AdvisoryLock& lock : v.held) put_advisory(*m.add_held(), lock);
  for (const AdvisoryLock& lock : v.waiting) put_advisory(*m.add_waiting(), lock);
  if (v.master) {
    pb::Delegation& master = *m.mutable_master();
    master.set_node(v.master->tenure.node);
    master.set_epoch(v.master->tenure.epoch.v);
    master.set_tenure(v.master->tenure.number);
    master.set_serial(v.master->serial);
  }
  m.set_released_in_doubt(v.released_in_doubt);
  m.set_unchanged_since(v.unchanged_since.v);
  return m.SerializeAsString();
}

Result<AdvisoryLocks> decode_advisory(std::string_view bytes) {
  pb::AdvisoryLocks m;
  if (!m.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  AdvisoryLocks out;
  if (!m.node().empty() || m.epoch() != 0) {  // of before: all of both kinds
    if (!valid_node_name(m.node()) || m.epoch() == 0) return Reason::kCorrupt;
    for (bool flock : {false, true})
      out.held.push_back(
          {.node = m.node(), .epoch = Epoch{m.epoch()}, .flock = flock, .exclusive = true});
  }
  for (const auto& lock : m.held()) {
    if (!get_advisory(lock, out.held.emplace_back()) || lock.serial() != 0) return Reason::kCorrupt;
  }
  for (const auto& lock : m.waiting()) {
    if (!get_advisory(lock, out.waiting.emplace_back()) || lock.serial() == 0)
      return Reason::kCorrupt;
  }
  if (m.has_master()) {
    const pb::Delegation& master = m.master();
    if (!valid_node_name(master.node()) || master.epoch() == 0) return Reason::kCorrupt;
    out.master = {{master.node(), Epoch{master.epoch()}, master.tenure()}, master.serial()};
  }
  out.released_in_doubt = m.released_in_doubt();
  out.unchanged_since = Revision{m.unchanged_since()};
  std::sort(out.held.begin(), out.held.end());
  return out;
}

}  // namespace etcfs::meta
