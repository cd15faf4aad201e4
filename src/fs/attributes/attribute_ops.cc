#include "fs/attributes/attribute_ops.h"

#include <sys/stat.h>

namespace etcfs::fs {

Result<AttrReply> AttributeOps::getattr(Ino ino) {
  const Result<AttrReply> reply = d_.router.run(
      {ino}, [](Router::Remote& remote) { return remote.getattr(); },
      [&] { return getattr_here(ino); });
  if (reply) d_.kernel.note_told(reply->attr);
  return reply;
}

Result<AttrReply> AttributeOps::getattr_here(Ino ino) {
  while (ino == kRootIno && d_.mount_point.unreachable())
    if (!d_.kernel.wait_for_stale_names(ino)) return d_.kernel.reply_last_known(ino);
  for (KernelCoherence::Getattr request(d_.kernel, ino);; request.wait()) {
    auto reply = d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<AttrReply> {
      a.allow_rerouting();
      ETCFS_CHECK(request.admit());
      ETCFS_TRY(const InodeRef inode, AttributeBody::find(a, ino));
      if (inode->gone() && !request.accepts_unlocked(*inode) && a.discard_answer())
        return Reason::kRetry;
      return request.reply(inode);
    });
    if (reply || reply.error() != Reason::kWouldBlock) return reply;
  }
}

Result<AttrReply> AttributeOps::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  using enum KernelCoherence::Truncater;
  const bool ambiguous = set.size && set.handle != 0;
  const auto truncater = ambiguous ? d_.kernel.truncater(caller, ino, set) : kProgram;
  if (truncater == kKernel) return undo_failed_write(caller, ino, set);
  if (truncater == kEither) return Reason::kStale;
  const Result<AttrReply> reply = d_.router.run(
      {ino, ino.is_directory() ? Use::kChange : Use::kBorrow},
      [&](Router::Remote& remote) { return remote.setattr(caller, set); },
      [&] { return setattr_here(caller, ino, set); });
  if (reply) d_.kernel.note_applied(reply->attr);
  return reply;
}

// The kernel ignores an error of this request. The pin keeps other nodes from changing the file
// between the choice of its size and the truncate.
Result<AttrReply> AttributeOps::undo_failed_write(const Caller& caller, Ino ino,
                                                  const SetAttr& sent) {
  d_.kernel.note_size_unknown(ino);
  if (!d_.kernel.size_without_failed_call(ino, sent)) return Reason::kStale;
  ETCFS_TRY(const InodeRef file, d_.runner.regular_for_change(ino));
  const std::optional<std::uint64_t> size = d_.kernel.size_without_failed_call(ino, sent);
  if (!size) return Reason::kStale;
  const Pin pin = d_.runner.pin(file);
  ETCFS_TRY(const DataBody::Changed changed, d_.data.truncate(file, *size));
  d_.reply_cache.record(caller, ino);
  ETCFS_CHECK(d_.data.finish_truncate(file, *size, changed));
  return d_.kernel.reply_last_known(ino);
}

Result<AttrReply> AttributeOps::setattr_here(const Caller& caller, Ino ino, const SetAttr& set) {
  InodeRef resized;
  StepNo done;
  AttrReply reply;
  QuotaEscrow& quota = d_.runner.quota();
  std::uint64_t frees = 0;
  bool freed_quota = false;  // by a change of the owner
  const auto change = [&](InodeState& file) {
    done = d_.body.set(caller, file, set);
    if (!file.gone()) d_.reply_cache.record(caller, ino);
    reply = d_.kernel.reply_attributes(file);
  };
  const bool open_for_writing = d_.opens.has_writers(ino);
  if (set.size && (set.handle != 0 || *set.size != 0))
    ETCFS_CHECK(d_.opens.check_change(ino, set.handle));
  if (set.size) ETCFS_CHECK(d_.opens.check_placed(ino));
  if (set.size && !open_for_writing) ETCFS_CHECK(d_.opener.refuse_running_program(ino));
  // During a truncate the kernel writes no mapped page back.
  if (set.mtime && !set.mtime->now && !set.size) d_.kernel.write_back_mappings(ino);
  const Access access = set.size ? Access::kDelete : Access::kRewrite;
  ETCFS_CHECK(d_.runner.run(access, [&](Attempt& a) -> Result<void> {
    a.allow_rerouting();
    if (set.size) a.note_truncate();
    ETCFS_TRY(InodeRef inode, AttributeBody::lock_to_set(a, caller, ino, set, open_for_writing));
    frees = quota.frees();
    if (set.size) {
      d_.body.set_owner_early(caller, *inode, set, quota.ledger());
      resized = std::move(inode);
    } else {
      change(*inode);
    }
    freed_quota = quota.frees() != frees;
    return {};
  }));
  if (resized) {
    const Pin pin = d_.runner.pin(resized);
    d_.kernel.before_truncate(*resized, *set.size);
    ETCFS_TRY(const DataBody::Changed changed, d_.data.truncate(resized, *set.size));
    // Nothing blocks between the new size and the other attributes, so the change is atomic.
    if (resized->gone()) return Reason::kStale;
    change(*resized);
    ETCFS_TRY(const auto awaited, d_.data.finish_truncate(resized, *set.size, changed));
    if (awaited) {
      done = *awaited;
      reply.attr_timeout = Nanos{0};
    }
    if (!d_.lease.valid()) {
      if (auto* request = RequestContext::current()) request->clear_timeouts();
      ETCFS_CHECK(d_.lease.wait());
      reply.attr_timeout = Nanos{0};
    }
  }
  if (resized) announce_growth(ino, reply);
  if (freed_quota) {  // the lock may be released during this wait
    if (auto* request = RequestContext::current()) request->clear_timeouts();
    quota.await_announcements(frees);
  }
  if (freed_quota || d_.runner.is_synchronous(ino)) reply.attr_timeout = Nanos{0};
  ETCFS_CHECK(d_.runner.finish(ino, done));
  return reply;
}

// The lock may be released during that wait, and the kernel takes the size in the reply anyway.
void AttributeOps::announce_growth(Ino ino, AttrReply& reply) {
  if (!d_.data.is_growth_due(ino)) return;
  if (auto* request = RequestContext::current()) request->clear_timeouts();
  reply.attr_timeout = Nanos{0};
  d_.data.announce_growth(ino);
  d_.kernel.note_size_unknown(ino);
}

Result<std::uint32_t> AttributeOps::flags(Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::uint32_t> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kShared));
    return inode->rec().flags;
  });
}

Result<void> AttributeOps::set_flags(const Caller& caller, Ino ino, std::uint32_t flags) {
  ETCFS_CHECK(d_.body.prepare_flags(flags));
  d_.kernel.write_back_mappings(ino);
  ETCFS_TRY(const StepNo done, d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const StepNo step, d_.body.set_flags(a, caller, ino, flags));
    if (step != StepNo{}) d_.reply_cache.record(caller, ino);
    d_.kernel.attributes_changed(ino);
    return step;
  }));
  return d_.runner.finish(ino, done);
}

Result<std::string> AttributeOps::readlink(Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode(ino, LockMode::kShared);
    if (!inode) return inode.error();
    if (!S_ISLNK((*inode)->rec().mode)) return Reason::kInvalid;
    return (*inode)->rec().symlink;
  });
}

}  // namespace etcfs::fs
