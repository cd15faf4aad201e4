#include "fs/advisory/advisory.h"

#include "base/log.h"
#include "input/values.h"

namespace etcfs::fs {

Advisory::Advisory(const Deps& deps)
    : d_(deps),
      tenures_({d_.kv, d_.keys, d_.guard, d_.stream, d_.membership, d_.channel, d_.memory,
                d_.lifecycle, d_.generation},
               {.maintain = [this] { return master_mode_.maintain(); },
                .store =
                    [this](const meta::TenureId& id) {
                      return tenures_.is_own(id) ? master_mode_.store_all()
                                                 : client_mode_.store_all(id);
                    },
                .wanted = [this](Ino ino) { d_.sharing.note_master_failed(ino.family()); }}) {}

void Advisory::start() {
  d_.channel.serve(peer::Service::kAdvisoryLocks,
                   [this](const peer::Request& request) { return meta::encode(on_call(request)); });
  d_.channel.on_lost(peer::Service::kAdvisoryLocks,
                     [this](const peer::PeerId& peer) { tenures_.on_lost(peer); });
  tenures_.start();
}

Result<void> Advisory::lock(const Caller& caller, Ino ino, const LockRequest& request, bool wait) {
  AdvisoryLock lock = node_.lock_of(request);
  if (wait) lock.serial = node_.next_wait_serial();
  const LockFileUse file(files_, ino);
  local_.begin_conversion(ino, lock);
  ETCFS_TRY(const LockOutcome outcome, router_.request(*file, {LockOp::Kind::kLock, lock}, caller));
  switch (outcome.result) {
    case Locked::kYes:
      return {};
    case Locked::kRefused:
      return Reason::kWouldBlock;
    case Locked::kNoRoom:
      ETCFS_LOG_WARN("a file has too many advisory locks; further requests fail with ENOLCK",
                     log::field("ino", ino.v), log::field("most", kMostAdvisoryLocks));
      return Reason::kNoLocks;
    case Locked::kWaits:
      break;
  }
  return router_.wait(*file, lock, caller);
}

void Advisory::note_granted(Ino ino, const LockRequest& request, const LockOrigin& origin) {
  local_.add(ino, node_.lock_of(request), origin);
  if (const LockFile* file = files_.find(ino)) local_mode_.store_witness_soon(*file);
}

bool Advisory::overlaps_own_lock(Ino ino, const LockRequest& request) const {
  const AdvisoryLock lock = node_.lock_of(request);
  return std::ranges::any_of(local_.held(ino), [&](const AdvisoryLock& held) {
    return same_owner(held, lock) && overlap(held, lock);
  });
}

// After a fence the process no longer counts as a holder, although its call has yet to be repeated.
Result<void> Advisory::unlock(Ino ino, const LockRequest& request) {
  const AdvisoryLock lock = node_.lock_of(request);
  const Result<void> done = remove_from_list(ino, lock);
  if (done || done.error() == Reason::kFenced) local_.remove(ino, lock);
  return done;
}

Result<void> Advisory::remove_from_list(Ino ino, const AdvisoryLock& lock) {
  if (!files_.find(ino)) return {};  // this node has no lock there
  const LockFileUse file(files_, ino);
  const auto has = [&](const AdvisoryLock& h) { return same_owner(h, lock); };
  if (std::ranges::none_of(file->list.held, has)) return {};
  ETCFS_TRY(const LockOutcome outcome,
            router_.run(*file, {LockOp::Kind::kUnlock, lock}, ListChange::Refusal::kIsRetried));
  if (outcome.result == Locked::kNoRoom) return Reason::kNoLocks;
  return {};
}

void Advisory::drop_owner(Ino ino, LockRequest::Kind kind, std::uint64_t owner) {
  (void)unlock(ino, {.kind = kind, .owner = owner});
}

Result<LockRequest> Advisory::find(Ino ino, const LockRequest& request) {
  const LockFileUse file(files_, ino);
  const LockOp test{LockOp::Kind::kTest, node_.lock_of(request)};
  ETCFS_TRY(const LockOutcome outcome, router_.request(*file, test, {}));
  LockRequest out = outcome.conflict ? request_of(*outcome.conflict) : request;
  if (!outcome.conflict) out.type = LockRequest::Type::kUnlock;
  if (outcome.conflict && !node_.ours(*outcome.conflict)) out.pid = 0;  // no process of this node
  return out;
}

bool Advisory::may_have_key(Ino ino) const {
  const LockFile* file = files_.find(ino);
  return file && !file->local() && (file->mode() != LockFile::Mode::kUnknown || file->users() > 0);
}

bool Advisory::held_here(Ino ino) const {
  const LockFile* file = files_.find(ino);
  return file && file->local() && !file->list.empty();
}

Result<std::string> Advisory::report_of_master(std::string_view suffix) {
  const auto number = [&suffix] {
    const std::string_view word = suffix.substr(0, suffix.find('.'));
    suffix.remove_prefix(std::min(word.size() + 1, suffix.size()));
    return input::parse_count(word);
  };
  const auto ino = number(), epoch = number();
  if (!ino || !epoch || !meta::valid_node_name(suffix)) return Reason::kInvalid;
  const peer::PeerId master{NodeName(suffix), Epoch{*epoch}};
  const AdvisoryLocks* served = master_mode_.find_list(Ino{*ino});
  if (master == node_.self() && served) return meta::encode(*served);
  const meta::LockReply reply =
      tenures_.call(master, {.kind = meta::LockCall::Kind::kReport, .ino = Ino{*ino}});
  if (reply.status != meta::LockReply::Status::kDone) return Reason::kWouldBlock;
  return meta::encode(reply.locks);
}

// The lists go into their keys, as when X is given up. A key that exists already is more recent.
void Advisory::inherit(const std::vector<LegacyLock>& locks,
                       const std::vector<LegacyLock>& releases) {
  for (const auto& [ino, lock] : locks) {
    files_.find_or_add(ino).list.held.push_back(node_.lock_of(lock));
    local_.add(ino, node_.lock_of(lock));
  }
  for (const auto& [ino, release] : releases) {
    const bool unlock = release.type == LockRequest::Type::kUnlock;
    const LockOp op{unlock ? LockOp::Kind::kUnlock : LockOp::Kind::kLock, node_.lock_of(release)};
    files_.find_or_add(ino).custody.begin_release(ino, op, d_.memory);
  }
  for (const auto& [ino, file] : files_.all()) {
    std::ranges::sort(file->list.held);
    file->key.publish(file->list);
    file->custody.inherit();
    // A file with a release had a key, which only the holder of X may create again.
    if (!file->custody.release()) file->key.append_put(/*if_exists=*/false);
  }
}

Result<Advisory::Proofs> Advisory::reclaim(Ino ino, const Claim& claim) {
  const LockFileUse file(files_, ino);
  Proofs proofs;
  const auto edit = [&](AdvisoryLocks& list) -> LockOutcome {
    if (node_.owns(list)) return {Locked::kYes};  // an attempt of unknown outcome was applied
    proofs = proofs_of(node_, *file, claim, local_mode_.witnessed(ino, claim.epoch));
    return retake(node_, claim, list, proofs);
  };
  ETCFS_TRY(const LockOutcome outcome,
            router_.change(*file, {edit, ListChange::Refusal::kIsRetried}));
  if (outcome.result == Locked::kYes)
    for (const LockRequest& request : claim.held)
      if (!proofs.lost_owners.contains(request.owner))
        note_granted(ino, request, claim.origins.at(request.owner));
  return proofs;
}

meta::LockReply Advisory::on_call(const peer::Request& request) {
  const meta::LockReply done{.status = meta::LockReply::Status::kDone};
  const Result<meta::LockCall> call = meta::decode_lock_call(request.payload);
  if (!call || node_.stopping()) return {};
  switch (call->kind) {
    case meta::LockCall::Kind::kPing:
      return tenures_.admit(request, call->tenure) ? done : meta::LockReply{};
    case meta::LockCall::Kind::kApply:
      return master_mode_.on_apply(request, *call);
    case meta::LockCall::Kind::kGranted:
    case meta::LockCall::Kind::kStored:
      client_mode_.on_notice(request.sender, *call);
      return done;
    case meta::LockCall::Kind::kReport:
      if (const AdvisoryLocks* list = master_mode_.find_list(call->ino))
        return {.status = meta::LockReply::Status::kDone, .locks = *list};
  }
  return {};
}

void Advisory::forget(Ino ino) {
  local_.note_deleted(ino);
  router_.forget(ino);
}

void Advisory::on_epoch_raised() {
  tenures_.on_epoch_raised();
  master_mode_.on_epoch_raised();
  for (const auto& [ino, file] : files_.all()) file->changed.notify_all();
}

// The processes are gone, and with them their locks: what stands in keys dies with the epoch.
void Advisory::stop() {
  node_.stop();
  master_mode_.stop();
  tenures_.stop();
  for (const auto& [ino, file] : files_.all()) {
    if (file->local()) local_mode_.forget(*file);
    file->changed.notify_all();
    file->attend.notify_all();
  }
  d_.channel.serve(peer::Service::kAdvisoryLocks, {});
}

}  // namespace etcfs::fs
