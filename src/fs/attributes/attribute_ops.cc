#include "fs/attributes/attribute_ops.h"

#include <sys/stat.h>

#include "fs/file/attributes.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

void apply(const Caller& caller, meta::Inode& rec, const SetAttr& set, WallTime now) {
  permissions::set_mode_and_owner(caller, rec, set);
  if (set.atime) rec.atime = set.atime->now ? now : set.atime->time;
  if (set.mtime) rec.mtime = set.mtime->now ? now : set.mtime->time;
  rec.ctime = set.ctime ? *set.ctime : now;
}

}  // namespace

Result<AttrReply> AttributeOps::getattr(Ino ino) {
  while (ino == kRootIno && d_.mount_point.unreachable())
    if (!d_.kernel.wait_for_stale_names(ino)) return known_attributes(ino);
  for (KernelCoherence::Getattr request(d_.kernel, ino);; request.wait()) {
    auto reply = d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<AttrReply> {
      ETCFS_CHECK(request.admit());
      auto inode = a.inode_or_removed(ino, LockMode::kShared);
      if (inode) return request.reply(*inode);
      // rm(1) calls rmdir only for what it can stat.
      if (inode.error() == Reason::kCorrupt && ino.is_directory())
        return request.reply(
            Damage::substitute({ino, 0, static_cast<std::uint8_t>(FileType::kDirectory)}, ino));
      // Most tree walks need the rest of an untouched family next.
      if (inode.error() == Reason::kRetry && a.usable(ino.family()).none())
        a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
      return inode.error();
    });
    if (reply || reply.error() != Reason::kWouldBlock) return reply;
  }
}

Result<AttrReply> AttributeOps::known_attributes(Ino ino) const {
  const InodeRef file = ino == kRootIno ? d_.cache.root() : d_.cache.find_file(ino);
  if (!file) return Reason::kStale;
  return AttrReply{attributes_of(*file, d_.io), Nanos{0}};
}

Result<AttrReply> AttributeOps::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  InodeRef resized;
  StepNo done;
  AttrReply reply;
  const auto change = [&](InodeState& file) {
    apply(caller, file.rec, set, wall_now());
    done = d_.writer.commit_attributes(caller, file);
    reply = d_.kernel.reply_attributes(file);
  };
  const bool open_for_writing = d_.opens.has_writers(ino);
  if (set.size && (set.handle != 0 || *set.size != 0))
    ETCFS_CHECK(d_.opens.check_change(ino, set.handle));
  if (set.size) ETCFS_CHECK(d_.opens.check_placed(ino));
  if (set.size && !open_for_writing) ETCFS_CHECK(d_.opener.refuse_running_program(ino));
  // During a truncate the kernel writes no mapped page back.
  if (set.mtime && !set.mtime->now && !set.size) d_.kernel.write_back_mappings(ino);
  ETCFS_CHECK(d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<void> {
    auto inode = a.inode_or_removed(ino, LockMode::kExclusive);
    if (!inode) return inode.error();
    InodeState& file = **inode;
    if (!permissions::may_set_attributes(caller, file.rec, set, open_for_writing))
      return Reason::kPermission;
    if (set.size && !file.is_regular())
      return file.is_dir() ? Reason::kIsDirectory : Reason::kInvalid;
    if (set.size) {
      resized = *inode;
    } else {
      change(file);
    }
    return {};
  }));
  if (resized) {
    const Pin pin(d_.cache, resized);
    d_.kernel.before_truncate(*resized, *set.size);
    const std::uint64_t frees = d_.runner.quota().frees();
    if (const auto r = d_.io.truncate(resized, *set.size); !r) return d_.lease.failure(r.error());
    // Nothing blocks between the new size and the other attributes, so the change is atomic.
    if (resized->gone) return Reason::kStale;
    change(*resized);
    if (*set.size == 0) d_.opens.accept_loss(ino);
    d_.runner.quota().await_announcements(frees);
    // The new size is committed with the file's next writeback. A snapshot does not hasten that for
    // an emptied file, which a crash before its next write must not leave empty.
    if (d_.sync_mount || (*set.size > 0 && d_.runner.is_synchronous(ino))) {
      if (!d_.io.flush(resized)) return d_.lease.failure(Reason::kIo);
      done = d_.stream.last_appended();
      reply.attr_timeout = Nanos{0};
    }
    if (!d_.lease.valid()) {
      if (auto* request = RequestContext::current()) request->clear_timeouts();
      ETCFS_CHECK(d_.lease.wait());
      reply.attr_timeout = Nanos{0};
    }
  }
  if (d_.runner.is_synchronous(ino)) reply.attr_timeout = Nanos{0};
  ETCFS_CHECK(d_.runner.finish(ino, done));
  return reply;
}

Result<std::uint32_t> AttributeOps::flags(Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::uint32_t> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kShared));
    return inode->rec.flags;
  });
}

Result<void> AttributeOps::set_flags(const Caller& caller, Ino ino, std::uint32_t flags) {
  if (flags & ~permissions::kSupportedFlags) return Reason::kNotSupported;
  if (flags != 0) ETCFS_CHECK(d_.limits.require_feature(meta::kFeatureInodeFlags));
  d_.kernel.write_back_mappings(ino);
  ETCFS_TRY(const StepNo done, d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
    if (!permissions::may_set_flags(caller, inode->rec, flags)) return Reason::kPermission;
    inode->rec.flags = flags;
    inode->rec.ctime = wall_now();
    d_.kernel.attributes_changed(ino);
    return d_.writer.commit_attributes(caller, *inode);
  }));
  return d_.runner.finish(ino, done);
}

Result<std::string> AttributeOps::readlink(Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode(ino, LockMode::kShared);
    if (!inode) return inode.error();
    if (!S_ISLNK((*inode)->rec.mode)) return Reason::kInvalid;
    return (*inode)->rec.symlink;
  });
}

}  // namespace etcfs::fs
