// The side of a node whose file has another master, and the end of a tenure
// (docs/architecture/lock-masters.md). A client knows its own entries, and never claims more than
// the master has for it: a release counts from when it is sent, a lock from when it is confirmed.
// After any failure the request runs again, once the key has the whole list.
#include <algorithm>

#include "fs/advisory/advisory_turn.h"
#include "fs/lifecycle/fanout.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kClientIdle = 10s;
constexpr std::size_t kStoresAtOnce = 32;

}  // namespace

// The key names a master. The caller looks at the mode again.
Result<void> Advisory::reach_master(File& file, const LockOp* op) {
  const meta::Delegation delegation = *file.delegated->master;
  if (tenures_.is_own(delegation.tenure)) {  // the list is on its way into memory or out of it
    const Turn turn(file);
    ETCFS_CHECK(d_.stream.wait_committed(last_store_));
    if (file.mode != Mode::kShared) return {};
    ETCFS_CHECK(make_current(file));
    if (!file.delegated || file.delegated->master != delegation) return {};
  } else if (op && !mixes_modes(file.list, *op) &&
             std::ranges::none_of(file.delegated->waiting,
                                  [this](const auto& wait) { return orphaned(wait); }) &&
             tenures_.join(delegation.tenure)) {
    return attach(file, delegation);
  }
  return take_from_tenure(file, delegation.tenure);
}

// Removes this node's entries from the key. They would come back after an unlock at the master.
Result<void> Advisory::attach(File& file, const meta::Delegation& delegation) {
  drop_idle_clients();
  const Turn turn(file);
  while (file.delegated && file.delegated->master == delegation &&
         tenures_.joined(delegation.tenure)) {
    file.delegation = delegation;
    if (!owns(*file.delegated)) {
      set_mode(file, Mode::kClient);
      file.revision = {};
      file.version = 0;
      file.attend.notify_all();
      break;
    }
    AdvisoryLocks next = *file.delegated;
    replace_entries(next, self(), {});
    ETCFS_CHECK(swap_key(file, next));
  }
  return {};
}

Result<void> Advisory::take_from_tenure(File& file, const meta::TenureId& tenure) {
  ETCFS_TRY(const std::vector<peer::PeerId> ended, tenures_.await_end(tenure, file.ino));
  const Turn turn(file);
  if (file.mode != Mode::kShared) return {};
  ETCFS_CHECK(make_current(file));
  while (file.delegated && file.delegated->master->tenure == tenure)
    ETCFS_CHECK(swap_key(file, complete_list(*file.delegated, ended)));
  return {};
}

Result<LockOutcome> Advisory::apply_as_client(File& file, const LockOp* op) {
  using Status = meta::LockReply::Status;
  const Turn turn(file);
  if (file.mode != Mode::kClient) return Reason::kRetry;
  const meta::Delegation delegation = *file.delegation;
  meta::LockReply reply;
  if (op && !mixes_modes(file.list, *op) && tenures_.joined(delegation.tenure)) {
    if (const std::optional<LockOp> release = release_in(file.list, *op)) {
      if (release->kind == LockOp::Kind::kLock) local_.add(file.ino, release->lock);
      begin_release(file, *release);
    }
    meta::LockCall call{.kind = meta::LockCall::Kind::kApply,
                        .tenure = delegation.tenure.number,
                        .ino = file.ino,
                        .delegation = delegation.serial,
                        .op = static_cast<std::uint32_t>(op->kind)};
    (op->lock.serial == 0 ? call.locks.held : call.locks.waiting).push_back(op->lock);
    reply = tenures_.call(master_of(delegation.tenure), call);
  }
  file.last_used = rt::now();
  if (reply.status == Status::kDone &&
      reply.result <= static_cast<std::uint32_t>(Locked::kNoRoom)) {
    if (reply.locks != file.list) activity_.note_change(file.ino.family(), rt::now());
    file.release.reset();
    file.list = std::move(reply.locks);
    file.version = reply.version;
    file.changed.notify_all();
    return LockOutcome{static_cast<Locked>(reply.result), std::move(reply.conflict)};
  }
  if (reply.status != Status::kNotServed) tenures_.end(delegation.tenure, file.ino);
  ETCFS_CHECK(make_current(file));
  if (file.delegated && file.delegated->master == delegation)
    tenures_.end(delegation.tenure, file.ino);
  if (waits_here(file)) follow_in_background(file);
  return Reason::kRetry;
}

void Advisory::begin_release(File& file, const LockOp& release) {
  LockRequest request = request_of(release.lock);
  if (release.kind == LockOp::Kind::kUnlock) request.type = LockRequest::Type::kUnlock;
  file.release = Release{release, {}};
  if (d_.memory)
    file.release->record.put(d_.memory, MemoryFile::Table::kLocks,
                             release_record_of({file.ino, request}));
}

// The turn orders the notice behind the reply to a request in flight.
void Advisory::on_notice(const peer::PeerId& master, const meta::LockCall& call) {
  const Use file(*this, call.ino);
  const Turn turn(*file);
  const meta::Delegation delegation{{master.node, master.epoch, call.tenure}, call.delegation};
  if (file->mode != Mode::kClient || file->delegation != delegation) return;
  if (call.kind == meta::LockCall::Kind::kStored) {
    (void)make_current(*file);
    settle(*file);
  } else if (call.version > file->version) {
    file->list = call.locks;
    file->version = call.version;
    file->changed.notify_all();
  }
}

Result<void> Advisory::store_tenure(const meta::TenureId& tenure) {
  if (tenures_.is_own(tenure)) {
    delegations_ended_.wait([this] { return delegating_ == 0 || !going(); });
    store_served([](const File&) { return true; });
    return {};
  }
  std::vector<Ino> inos;
  for (const auto& [ino, file] : files_)
    if (file->inherited || (file->delegation && file->delegation->tenure == tenure))
      inos.push_back(ino);
  return try_fan_out(d_.lifecycle.fibers(), inos.size(), kStoresAtOnce, [&](std::size_t i) {
    const Use file(*this, inos[i]);
    (void)store_own_entries(*file, tenure);  // a key that is gone or damaged needs no entries
    settle(*file);
    return going();
  });
}

Result<void> Advisory::store_own_entries(File& file, const meta::TenureId& tenure) {
  const Turn turn(file);
  const auto in_tenure = [&] { return file.delegation && file.delegation->tenure == tenure; };
  if (!file.inherited && !in_tenure()) return {};
  if (!owns(file.list) && !file.release) {
    if (file.mode == Mode::kClient) set_mode(file, Mode::kUnknown);
    return {};
  }
  ETCFS_CHECK(make_current(file));
  while (file.delegated && in_tenure()) {
    AdvisoryLocks own = entries_of(file.list, self()), next = *file.delegated;
    if (file.release) {
      const LockOp& release = file.release->op;
      release.kind == LockOp::Kind::kUnlock ? drop(own, release.lock) : take(own, release.lock);
      next.released_in_doubt = true;
    }
    replace_entries(next, self(), own);
    if (next == *file.delegated) break;
    ETCFS_CHECK(swap_key(file, next));
  }
  return {};
}

void Advisory::drop_idle_clients() {
  const Time now = rt::now();
  if (now - clients_dropped_ < kClientIdle / 2) return;
  clients_dropped_ = now;
  std::erase_if(files_, [now](const auto& item) {
    const File& file = *item.second;
    return file.mode == Mode::kClient && file.users == 0 && file.list.empty() &&
           now - file.last_used >= kClientIdle;
  });
}

}  // namespace etcfs::fs
