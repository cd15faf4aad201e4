// Names: lookup, create and remove. (Opening files, also by CREATE: ops_file.)
#include <cerrno>
#include <string>

#include "fuse/kernel_size.h"
#include "fuse/ops.h"
#include "fuse/procfs/write_checks.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

void lookup(fuse_req_t r, fuse_ino_t parent, const char* name) {
  Request req(r);
  const std::string_view asked = name;
  // The daemon's own open by handle is meant for cached inodes and must not wait for a lock.
  if (asked == "." && is_own_question(req.caller().pid)) return req.error(ESTALE);
  if (asked == ".") return req.entry(req.fs().lookup_handle(to_ino(parent)), /*named=*/false);
  if (asked == "..") return req.entry(req.fs().lookup_parent(to_ino(parent)), /*named=*/false);
  const Result<fs::Entry> entry = req.fs().lookup(req.caller(), to_ino(parent), name);
  const bool absent = entry ? entry->ino == Ino{} : entry.error() == Reason::kNotFound;
  if (absent && meta::in_snapshots(req.ino()) && is_removal_lookup(req.caller().pid))
    return req.error(EROFS);
  req.entry(entry);
}

void forget_multi(fuse_req_t r, size_t count, fuse_forget_data* nodes) {
  // Between two epochs there is no Filesystem, and the next one starts without counts.
  if (fs::Filesystem* fs = static_cast<Context*>(fuse_req_userdata(r))->fs)
    for (const fuse_forget_data& node : std::span(nodes, count))
      if (!is_stand_in(node.ino)) fs->forget(to_ino(node.ino), node.nlookup);
  fuse_reply_none(r);
}

void forget(fuse_req_t r, fuse_ino_t ino, uint64_t lookups) {
  fuse_forget_data node{ino, lookups};
  forget_multi(r, 1, &node);
}

void readlink(fuse_req_t r, fuse_ino_t ino) {
  Request req(r);
  const Result<std::string> target = req.fs().readlink(to_ino(ino));
  if (!target) return req.error(target.error());
  req.bytes(std::as_bytes(std::span(*target)));
}

void mknod(fuse_req_t r, fuse_ino_t parent, const char* name, mode_t mode, dev_t rdev) {
  Request req(r);
  req.entry(req.fs().mknod(req.caller(), to_ino(parent), name, mode, rdev));
}

void mkdir(fuse_req_t r, fuse_ino_t parent, const char* name, mode_t mode) {
  Request req(r);
  req.entry(req.fs().mkdir(req.caller(), to_ino(parent), name, mode & 07777));
}

void symlink(fuse_req_t r, const char* target, fuse_ino_t parent, const char* name) {
  Request req(r);
  req.entry(req.fs().symlink(req.caller(), to_ino(parent), name, target));
}

void link(fuse_req_t r, fuse_ino_t ino, fuse_ino_t new_parent, const char* new_name) {
  Request req(r);
  req.entry(req.fs().link(req.caller(), to_ino(ino), to_ino(new_parent), new_name));
}

void unlink(fuse_req_t r, fuse_ino_t parent, const char* name) {
  Request req(r);
  req.result(req.fs().unlink(req.caller(), to_ino(parent), name));
}

void rmdir(fuse_req_t r, fuse_ino_t parent, const char* name) {
  Request req(r);
  req.result(req.fs().rmdir(req.caller(), to_ino(parent), name));
}

void rename(fuse_req_t r, fuse_ino_t parent, const char* name, fuse_ino_t new_parent,
            const char* new_name, unsigned int flags) {
  Request req(r);
  // Invalidations do not reach what the kernel caches under a stand-in.
  if (is_stand_in(parent) || is_stand_in(new_parent)) return req.error(ESTALE);
  fs::RenameMode mode;
  const bool whiteout = (flags & RENAME_WHITEOUT) != 0;
  switch (flags & ~RENAME_WHITEOUT) {
    case 0:
      mode = fs::RenameMode::kReplace;
      break;
    case RENAME_NOREPLACE:
      mode = fs::RenameMode::kNoReplace;
      break;
    case RENAME_EXCHANGE:
      mode = fs::RenameMode::kExchange;
      break;
    default:
      return req.error(EINVAL);
  }
  req.result(req.fs().rename(req.caller(), to_ino(parent), name, to_ino(new_parent), new_name, mode,
                             whiteout));
}

}  // namespace

void add_namespace_ops(fuse_lowlevel_ops& ops) {
  ops.lookup = lookup;
  ops.forget = forget;
  ops.forget_multi = forget_multi;
  ops.readlink = readlink;
  ops.mknod = mknod;
  ops.mkdir = mkdir;
  ops.symlink = symlink;
  ops.link = link;
  ops.unlink = unlink;
  ops.rmdir = rmdir;
  ops.rename = rename;
}

}  // namespace etcfs::fuse
