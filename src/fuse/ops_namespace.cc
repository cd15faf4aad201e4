// Names: lookup, create and remove. (Opening files, also by CREATE: ops_file.)
#include <cerrno>
#include <cstdio>
#include <string>

#include "fuse/kernel_size.h"
#include "fuse/eviction/eviction_guard.h"
#include "fuse/ops.h"
#include "fuse/procfs/write_checks.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

void lookup(Request& req) {
  const std::string_view asked = req.after(0);
  // The daemon's own open by handle is meant for cached inodes and must not wait for a lock.
  if (asked == "." && is_own_question(req.caller().pid)) return req.error(ESTALE);
  if (asked == ".") return req.entry(req.fs().lookup_handle(req.ino()), /*named=*/false);
  if (asked == "..") return req.entry(req.fs().lookup_parent(req.ino()), /*named=*/false);
  const Result<fs::Entry> entry = req.fs().lookup(req.caller(), req.ino(), asked);
  const bool absent = entry ? entry->ino == Ino{} : entry.error() == Reason::kNotFound;
  if (absent && meta::in_snapshots(req.ino()) && is_removal_lookup(req.caller().pid))
    return req.error(EROFS);
  req.entry(entry);
}

// Between two epochs there is no Filesystem, and the next one starts without counts.
void forget_node(Request& req, std::uint64_t node, std::uint64_t lookups) {
  if (is_stand_in(node)) return;
  if (req.options().evictions) req.options().evictions->note_forget(to_ino(node));
  if (req.has_fs()) req.fs().forget(to_ino(node), lookups);
}

void forget(Request& req) { forget_node(req, req.node(), req.arg<fuse_forget_in>().nlookup); }

void batch_forget(Request& req) {
  const auto& in = req.arg<fuse_batch_forget_in>();
  const auto* first = reinterpret_cast<const fuse_forget_one*>(req.after(sizeof in));
  for (const fuse_forget_one& node : std::span(first, in.count))
    forget_node(req, node.nodeid, node.nlookup);
}

void readlink(Request& req) {
  const Result<std::string> target = req.fs().readlink(req.ino());
  if (!target) return req.error(target.error());
  req.bytes(std::as_bytes(std::span(*target)));
}

void mknod(Request& req) {
  const auto& in = req.arg<fuse_mknod_in>();
  req.set_umask(in.umask);
  req.entry(req.fs().mknod(req.caller(), req.ino(), req.after(sizeof in), in.mode, in.rdev));
}

void mkdir(Request& req) {
  const auto& in = req.arg<fuse_mkdir_in>();
  req.set_umask(in.umask);
  req.entry(req.fs().mkdir(req.caller(), req.ino(), req.after(sizeof in), in.mode & 07777));
}

void symlink(Request& req) {
  const std::string_view name = req.after(0);
  req.entry(req.fs().symlink(req.caller(), req.ino(), name, req.after(name.size() + 1)));
}

void link(Request& req) {
  const auto& in = req.arg<fuse_link_in>();
  req.entry(req.fs().link(req.caller(), to_ino(in.oldnodeid), req.ino(), req.after(sizeof in)));
}

void unlink(Request& req) { req.result(req.fs().unlink(req.caller(), req.ino(), req.after(0))); }

void rmdir(Request& req) { req.result(req.fs().rmdir(req.caller(), req.ino(), req.after(0))); }

// RENAME2 has flags after the argument of RENAME.
void rename(Request& req) {
  const bool has_flags = req.opcode() == FUSE_RENAME2;
  const std::uint64_t new_parent = req.arg<fuse_rename_in>().newdir;
  const unsigned flags = has_flags ? req.arg<fuse_rename2_in>().flags : 0;
  const std::string_view name =
      req.after(has_flags ? sizeof(fuse_rename2_in) : sizeof(fuse_rename_in));
  const std::string_view new_name = name.data() + name.size() + 1;
  // Invalidations do not reach what the kernel caches under a stand-in.
  if (is_stand_in(req.node()) || is_stand_in(new_parent)) return req.error(ESTALE);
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
  req.result(
      req.fs().rename(req.caller(), req.ino(), name, to_ino(new_parent), new_name, mode, whiteout));
}

}  // namespace

void add_namespace_ops(Handlers& ops) {
  ops[FUSE_LOOKUP] = lookup;
  ops[FUSE_FORGET] = forget;
  ops[FUSE_BATCH_FORGET] = batch_forget;
  ops[FUSE_READLINK] = readlink;
  ops[FUSE_MKNOD] = mknod;
  ops[FUSE_MKDIR] = mkdir;
  ops[FUSE_SYMLINK] = symlink;
  ops[FUSE_LINK] = link;
  ops[FUSE_UNLINK] = unlink;
  ops[FUSE_RMDIR] = rmdir;
  ops[FUSE_RENAME] = rename;
  ops[FUSE_RENAME2] = rename;
}

}  // namespace etcfs::fuse
