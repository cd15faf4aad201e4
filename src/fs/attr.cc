// Attributes: getattr, setattr, readlink.
#include <sys/stat.h>

#include "fs/impl.h"

namespace etcfs::fs {
namespace {

void apply(meta::Inode& rec, const SetAttr& set, WallTime now) {
  if (set.kill_suidgid) kill_suidgid(rec);
  if ((set.uid || set.gid) && !S_ISDIR(rec.mode) && !set.mode) kill_suidgid(rec);
  if (set.uid || set.gid || set.size) kill_capability(rec);
  if (set.mode) rec.mode = (rec.mode & S_IFMT) | (*set.mode & 07777);
  if (set.uid) rec.uid = *set.uid;
  if (set.gid) rec.gid = *set.gid;
  if (set.atime) rec.atime = set.atime->now ? now : set.atime->time;
  if (set.mtime) rec.mtime = set.mtime->now ? now : set.mtime->time;
  rec.ctime = set.ctime ? *set.ctime : now;
}

// Only the owner may; but who writes takes set-id bits away, and with older kernels as a new mode.
bool may_set(const Caller& caller, const meta::Inode& rec, const SetAttr& set) {
  constexpr std::uint32_t kSetId = S_ISUID | S_ISGID;
  const std::uint32_t mode = rec.mode & 07777;
  const bool other_mode = set.mode && *set.mode != mode && *set.mode != (mode & ~kSetId) &&
                          *set.mode != (mode & ~std::uint32_t{S_ISUID});
  const bool times = (set.atime && !set.atime->now) || (set.mtime && !set.mtime->now);
  if (!other_mode && !times && !set.uid && !set.gid) return true;
  return acts_as_owner(caller, rec.uid) || ((set.uid || set.gid) && caller.capable(CAP_CHOWN));
}

}  // namespace

Result<AttrReply> Filesystem::getattr(Ino ino) {
  Impl& c = *impl_;
  // So that `df`, and who looks after mounts, never hangs.
  if (ino == kRootIno && c.root.ino == ino && (c.d.stream.fenced() || !c.proven())) {
    // It has been changed here since, perhaps.
    if (const FamilyState* fam = c.find_family(ino.family()); fam && fam->dir)
      c.root = c.attr_of(*fam->dir);
    return AttrReply{c.root, Nanos{0}};
  }
  const auto answer = [&](InodeRef* untaught) {
    return c.run(false, [&](Attempt& a) -> Result<AttrReply> {
      if (auto dead = c.dead_dirs.find(ino); dead != c.dead_dirs.end()) {
        InodeState gone;
        gone.ino = ino;
        gone.rec = dead->second;
        return AttrReply{c.attr_of(gone), Nanos{0}};
      }
      auto inode = a.inode(ino, LockMode::kShared);
      if (!inode) {
        // A single inode of a family that nobody has touched: names come along (most walks want
        // both).
        if (inode.error() == Reason::kRetry && c.d.locks.usable(ino.family()).none())
          a.hint(ino.family(), {LockMode::kShared, LockMode::kShared});
        return inode.error();
      }
      if (untaught && !c.is_size_taught(ino)) {
        *untaught = *inode;
        return AttrReply{};
      }
      AttrReply reply = c.getattr_reply(**inode);
      if (ino == kRootIno) c.root = reply.attr;
      return reply;
    });
  };
  for (;;) {
    InodeRef untaught;
    Result<AttrReply> reply = answer(&untaught);
    if (!untaught) return reply;
    const auto kept = c.d.locks.reserve({{ino.family()}});  // until it is answered
    if (!c.teach_size(untaught)) return answer(nullptr);
  }
}

Result<AttrReply> Filesystem::known_attributes(Ino ino) const {
  Impl& c = *impl_;
  if (ino == kRootIno && c.root.ino == ino) return AttrReply{c.root, Nanos{0}};
  const InodeRef file = c.find_file(ino);
  if (!file) return Reason::kStale;
  return AttrReply{c.attr_of(*file), Nanos{0}};
}

Result<AttrReply> Filesystem::setattr(const Caller& caller, Ino ino, const SetAttr& set) {
  Impl& c = *impl_;
  InodeRef resized;
  StepNo done;
  AttrReply reply;
  const auto change = [&](InodeState& file) {
    apply(file.rec, set, c.wall());
    meta::Step step;
    c.put_inode(step, file);
    done = c.append(std::move(step));
    c.effect(caller, ino);
    reply = c.reply_of(file);
  };
  ETCFS_CHECK(c.run(true, [&](Attempt& a) -> Result<void> {
    if (c.dead_dirs.contains(ino)) return Reason::kNotFound;
    auto inode = a.inode(ino, LockMode::kExclusive);
    if (!inode) return inode.error();
    InodeState& file = **inode;
    if (!may_set(caller, file.rec, set)) return Reason::kPermission;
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
    const Pin pin(c, resized);
    if (*set.size > resized->size) c.drop_last_page(*resized);
    resized->kernel_tail =
        resized->kernel_tail || (*set.size < resized->size && resized->kernel_pages);
    if (const auto r = c.io.truncate(resized, *set.size); !r) return c.failure(r.error());
    // Nothing blocks from the new size to the answer: others see all of the change or nothing.
    if (resized->gone) return Reason::kStale;
    change(*resized);
    if (c.options.sync) {  // the new size is committed with the file's next writeback
      if (!c.io.flush(resized)) return Reason::kIo;
      done = c.d.stream.last_appended();
    }
    if (!c.proven()) {
      ETCFS_CHECK(c.wait_for_proof());
      reply.attr_timeout = Nanos{0};
    }
  }
  ETCFS_CHECK(c.finish(done));
  if (c.options.sync) reply.attr_timeout = Nanos{0};
  return reply;
}

Result<std::string> Filesystem::readlink(Ino ino) {
  Impl& c = *impl_;
  return c.run(false, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode(ino, LockMode::kShared);
    if (!inode) return inode.error();
    if (!S_ISLNK((*inode)->rec.mode)) return Reason::kInvalid;
    return (*inode)->rec.symlink;
  });
}

}  // namespace etcfs::fs
