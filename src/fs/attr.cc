// Attributes: getattr, setattr, inode flags, readlink.
#include <sys/stat.h>

#include "fs/impl.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

void apply(const Caller& caller, meta::Inode& rec, const SetAttr& set, WallTime now) {
  permissions::set_mode_and_owner(caller, rec, set);
  if (set.atime) rec.atime = set.atime->now ? now : set.atime->time;
  if (set.mtime) rec.mtime = set.mtime->now ? now : set.mtime->time;
  rec.ctime = set.ctime ? *set.ctime : now;
}

// Makes the kernel send what shared mappings have stored, so that those WRITEs precede the
// caller's change. Without the exclusive lock the kernel has no dirty page. Blocks.
void write_back_mappings(Core& c, Ino ino) {
  const OpenInfo* info = c.opens.info(ino);
  if (!info || info->read_writers == 0) return;
  const InodeRef file = c.cache.find_file(ino);
  if (file && (file->kernel_pages || c.pages.busy())) c.pages.launder({ino});
}

}  // namespace

Result<AttrReply> Filesystem::getattr(Ino ino) {
  Impl& c = *impl_;
  if (ino == kRootIno && c.mount_point.unreachable()) return known_attributes(ino);
  const auto answer = [&](InodeRef* untaught) {
    return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<AttrReply> {
      auto inode = a.inode_or_removed(ino, LockMode::kShared);
      if (inode && (*inode)->gone) return AttrReply{c.replies.attr_of(**inode), Nanos{0}};
      if (!inode && inode.error() == Reason::kCorrupt && ino.is_directory()) {
        // rm(1) calls rmdir only for what it can stat.
        const DirEntry entry{ino, 0, static_cast<std::uint8_t>(FileType::kDirectory)};
        return AttrReply{c.replies.attr_of(*Damage::substitute(entry, ino)), Nanos{0}};
      }
      if (!inode) {
        // A single inode of a family that nobody has touched: names come along (most walks want
        // both).
        if (inode.error() == Reason::kRetry && c.d.locks.usable(ino.family()).none())
          a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
        return inode.error();
      }
      if (untaught && !c.sizes.is_current(ino)) {
        *untaught = *inode;
        return AttrReply{};
      }
      return c.replies.getattr_reply(**inode);
    });
  };
  for (;;) {
    InodeRef untaught;
    Result<AttrReply> reply = answer(&untaught);
    if (!untaught) return reply;
    const auto kept = c.d.locks.reserve({{ino.family()}});  // until it is answered
    if (!c.sizes.refresh(untaught)) return answer(nullptr);
  }
}

Result<AttrReply> Filesystem::known_attributes(Ino ino) const {
  Impl& c = *impl_;
  const InodeRef file = ino == kRootIno ? c.cache.root() : c.cache.find_file(ino);
  if (!file) return Reason::kStale;
  return AttrReply{c.replies.attr_of(*file), Nanos{0}};
}

Result<AttrReply> Filesystem::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  Impl& c = *impl_;
  InodeRef resized;
  StepNo done;
  AttrReply reply;
  const auto change = [&](InodeState& file) {
    apply(caller, file.rec, set, wall_now());
    done = c.writer.commit_attributes(caller, file);
    reply = file.gone ? AttrReply{c.replies.attr_of(file), Nanos{0}} : c.replies.reply_of(file);
  };
  const bool open_for_writing = c.opens.has_writers(ino);
  if (set.size && !open_for_writing) ETCFS_CHECK(c.opener.refuse_running_program(ino));
  // During a truncate the kernel writes no mapped page back.
  if (set.mtime && !set.mtime->now && !set.size) write_back_mappings(c, ino);
  ETCFS_CHECK(c.runner.run(Access::kChange, [&](Attempt& a) -> Result<void> {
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
    const Pin pin(c.cache, resized);
    if (*set.size > resized->size) c.pages.invalidate_tail(*resized);
    resized->kernel_tail =
        resized->kernel_tail || (*set.size < resized->size && resized->kernel_pages);
    if (const auto r = c.io.truncate(resized, *set.size); !r) return c.lease.failure(r.error());
    // Nothing blocks from the new size to the answer: others see all of the change or nothing.
    if (resized->gone) return Reason::kStale;
    change(*resized);
    if (c.options.sync) {  // the new size is committed with the file's next writeback
      if (!c.io.flush(resized)) return Reason::kIo;
      done = c.d.stream.last_appended();
    }
    if (!c.lease.valid()) {
      ETCFS_CHECK(c.lease.wait());
      reply.attr_timeout = Nanos{0};
    }
  }
  ETCFS_CHECK(c.runner.finish(done));
  if (c.options.sync) reply.attr_timeout = Nanos{0};
  return reply;
}

Result<std::uint32_t> Filesystem::flags(Ino ino) {
  return impl_->runner.run(Access::kRead, [&](Attempt& a) -> Result<std::uint32_t> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kShared));
    return inode->rec.flags;
  });
}

Result<void> Filesystem::set_flags(const Caller& caller, Ino ino, std::uint32_t flags) {
  Impl& c = *impl_;
  if (flags & ~permissions::kSupportedFlags) return Reason::kNotSupported;
  if (flags != 0) ETCFS_CHECK(c.limits.require_feature(meta::kFeatureInodeFlags));
  write_back_mappings(c, ino);
  ETCFS_TRY(const StepNo done, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
    if (!permissions::may_set_flags(caller, inode->rec, flags)) return Reason::kPermission;
    inode->rec.flags = flags;
    inode->rec.ctime = wall_now();
    c.d.kernel.invalidate_attributes(ino);
    return c.writer.commit_attributes(caller, *inode);
  }));
  return c.runner.finish(done);
}

Result<std::string> Filesystem::readlink(Ino ino) {
  Impl& c = *impl_;
  return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode(ino, LockMode::kShared);
    if (!inode) return inode.error();
    if (!S_ISLNK((*inode)->rec.mode)) return Reason::kInvalid;
    return (*inode)->rec.symlink;
  });
}

}  // namespace etcfs::fs
