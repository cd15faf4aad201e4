#include "fs/advisory/client_mode.h"

#include "fs/lifecycle/fanout.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kClientIdle = 10s;
constexpr std::size_t kStoresAtOnce = 32;

}  // namespace

Result<LockOutcome> ClientMode::apply(LockFile& file, const ListChange& change) {
  return file.in_key() ? retry_after(reach_master(file, change.op)) : call_master(file, change.op);
}

Result<void> ClientMode::reach_master(LockFile& file, const LockOp* op) {
  const meta::Delegation delegation = *file.key.delegated()->master;
  if (d_.tenures.is_own(delegation.tenure)) {  // the list is on its way into memory or out of it
    const std::lock_guard turn(file.turn);
    ETCFS_CHECK(d_.master_mode.await_stores());
    if (!file.in_key()) return {};
    ETCFS_CHECK(file.key.make_current());
    if (!file.key.delegated() || file.key.delegated()->master != delegation) return {};
  } else if (op && !mixes_modes(file.list, *op) && !d_.node.orphans_in(*file.key.delegated()) &&
             d_.tenures.join(delegation.tenure)) {
    return attach(file, delegation);
  }
  return take_from_tenure(file, delegation.tenure);
}

// Removes this node's entries from the key. They would come back after an unlock at the master.
Result<void> ClientMode::attach(LockFile& file, const meta::Delegation& delegation) {
  drop_idle_files();
  const std::lock_guard turn(file.turn);
  while (file.key.delegated() && file.key.delegated()->master == delegation &&
         d_.tenures.joined(delegation.tenure)) {
    file.custody.begin(delegation);
    if (!d_.node.owns(*file.key.delegated())) {
      file.set_mode(LockFile::Mode::kClient);
      file.key.invalidate();
      file.version = 0;
      file.attend.notify_all();
      break;
    }
    AdvisoryLocks next = *file.key.delegated();
    replace_entries(next, d_.node.self(), {});
    ETCFS_CHECK(file.key.replace(next));
  }
  return {};
}

Result<void> ClientMode::take_from_tenure(LockFile& file, const meta::TenureId& tenure) {
  ETCFS_TRY(const std::vector<peer::PeerId> ended, d_.tenures.await_end(tenure, file.ino));
  const std::lock_guard turn(file.turn);
  if (!file.in_key()) return {};
  ETCFS_CHECK(file.key.make_current());
  while (file.key.delegated() && file.key.delegated()->master->tenure == tenure)
    ETCFS_CHECK(file.key.replace(complete_list(*file.key.delegated(), ended)));
  return {};
}

Result<LockOutcome> ClientMode::call_master(LockFile& file, const LockOp* op) {
  using Status = meta::LockReply::Status;
  const std::lock_guard turn(file.turn);
  if (file.mode() != LockFile::Mode::kClient) return Reason::kRetry;
  const meta::Delegation delegation = *file.custody.delegation();
  meta::LockReply reply;
  if (op && !mixes_modes(file.list, *op) && d_.tenures.joined(delegation.tenure)) {
    if (const std::optional<LockOp> release = release_in(file.list, *op)) {
      if (release->kind == LockOp::Kind::kLock) d_.local.add(file.ino, release->lock);
      file.custody.begin_release(file.ino, *release, d_.memory);
    }
    meta::LockCall call{.kind = meta::LockCall::Kind::kApply,
                        .tenure = delegation.tenure.number,
                        .ino = file.ino,
                        .delegation = delegation.serial,
                        .op = static_cast<std::uint32_t>(op->kind)};
    (op->lock.serial == 0 ? call.locks.held : call.locks.waiting).push_back(op->lock);
    reply = d_.tenures.call(master_of(delegation.tenure), call);
  }
  file.last_used = rt::now();
  if (reply.status == Status::kDone &&
      reply.result <= static_cast<std::uint32_t>(Locked::kNoRoom)) {
    if (reply.locks != file.list) d_.sharing.note_lock_change(file.ino.family());
    file.custody.confirm_release();
    file.list = std::move(reply.locks);
    file.version = reply.version;
    file.changed.notify_all();
    return LockOutcome{static_cast<Locked>(reply.result), std::move(reply.conflict)};
  }
  if (reply.status != Status::kNotServed) d_.tenures.end(delegation.tenure, file.ino);
  ETCFS_CHECK(file.key.make_current());
  if (file.key.delegated() && file.key.delegated()->master == delegation)
    d_.tenures.end(delegation.tenure, file.ino);
  if (d_.node.waits_in(file.list)) d_.key_mode.follow_in_background(file);
  return Reason::kRetry;
}

// The turn orders the notice behind the reply to a request in flight.
void ClientMode::on_notice(const peer::PeerId& master, const meta::LockCall& call) {
  const LockFileUse file(d_.files, call.ino);
  const std::lock_guard turn(file->turn);
  const meta::Delegation delegation{{master.node, master.epoch, call.tenure}, call.delegation};
  if (file->mode() != LockFile::Mode::kClient || file->custody.delegation() != delegation) return;
  if (call.kind == meta::LockCall::Kind::kStored) {
    (void)file->key.make_current();
    d_.key_mode.settle(*file);
  } else if (call.version > file->version) {
    file->list = call.locks;
    file->version = call.version;
    file->changed.notify_all();
  }
}

Result<void> ClientMode::store_all(const meta::TenureId& tenure) {
  std::vector<Ino> inos;
  for (const auto& [ino, file] : d_.files.all())
    if (file->custody.inherited() || file->custody.under(tenure)) inos.push_back(ino);
  return try_fan_out(d_.lifecycle.fibers(), inos.size(), kStoresAtOnce, [&](std::size_t i) {
    const LockFileUse file(d_.files, inos[i]);
    (void)store_own_entries(*file, tenure);  // a key that is gone or damaged needs no entries
    d_.key_mode.settle(*file);
    return d_.node.going();
  });
}

Result<void> ClientMode::store_own_entries(LockFile& file, const meta::TenureId& tenure) {
  const std::lock_guard turn(file.turn);
  if (!file.custody.inherited() && !file.custody.under(tenure)) return {};
  if (!d_.node.owns(file.list) && !file.custody.release()) {
    if (file.mode() == LockFile::Mode::kClient) file.set_mode(LockFile::Mode::kUnknown);
    return {};
  }
  ETCFS_CHECK(file.key.make_current());
  while (file.key.delegated() && file.custody.under(tenure)) {
    AdvisoryLocks own = entries_of(file.list, d_.node.self()), next = *file.key.delegated();
    if (file.custody.release()) {
      const LockOp& release = *file.custody.release();
      release.kind == LockOp::Kind::kUnlock ? drop(own, release.lock) : take(own, release.lock);
      next.released_in_doubt = true;
    }
    replace_entries(next, d_.node.self(), own);
    if (next == *file.key.delegated()) break;
    ETCFS_CHECK(file.key.replace(next));
  }
  return {};
}

void ClientMode::drop_idle_files() {
  const Time now = rt::now();
  if (now - last_drop_ < kClientIdle / 2) return;
  last_drop_ = now;
  d_.files.drop_if([now](const LockFile& file) {
    return file.mode() == LockFile::Mode::kClient && file.list.empty() &&
           now - file.last_used >= kClientIdle;
  });
}

}  // namespace etcfs::fs
