// Listings.
#include <algorithm>
#include <vector>

#include "fuse/ops.h"
#include "fuse/procfs/host_locks.h"
#include "fuse/reply.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

// To open a directory by its file handle, the kernel searches the parent's listing for its name.
// Only that listing includes `.snapshots`. The kernel opens it without any flag, whereas a program
// always has O_LARGEFILE or O_DIRECTORY.
Result<std::optional<fs::Entry>> hidden_entry(Request& req, std::uint32_t open_flags) {
  if (open_flags != 0) return std::optional<fs::Entry>();
  return req.fs().lookup_snapshots(req.ino());
}

void opendir(Request& req) {
  if (is_proxy_thread(req.caller().pid)) {  // it only locks, which needs no handle
    req.payload(to_open_out({.keep_cache = true}));
    return;
  }
  const std::uint32_t flags = req.arg<fuse_open_in>().flags;
  const auto hidden = hidden_entry(req, flags);
  if (!hidden) return req.error(hidden.error());
  Result<fs::OpenReply> open =
      req.options().local_locks
          ? req.fs().opendir(req.ino())
          : req.fs().opendir(req.caller(), req.ino(), static_cast<int>(flags));
  if (!open) return req.error(open.error());
  if (hidden->has_value()) open->cache_readdir = false;
  if (!req.payload(to_open_out(*open))) (void)req.fs().releasedir(req.ino(), open->handle);
}

void list(Request& req) {
  const auto& in = req.arg<fuse_read_in>();
  const bool plus = req.opcode() == FUSE_READDIRPLUS;
  const auto hidden = hidden_entry(req, in.flags);
  if (!hidden) return req.error(hidden.error());
  std::vector<std::byte> buffer(std::min<std::size_t>(in.size, kMaxTransfer));
  DirPacker packer(buffer.data(), buffer.size(), plus);
  std::vector<fs::Entry> referenced;
  const Result<void> done =
      req.fs().readdir(req.ino(), in.fh, in.offset, plus, [&](const fs::DirItem& item) {
        if (item.name == "." && hidden->has_value())
          packer.add(
              {meta::kSnapshotsName, (*hidden)->ino, fs::FileType::kDirectory, item.next_offset});
        if (!packer.add(item)) return false;
        if (item.entry) referenced.push_back(*item.entry);
        return true;
      });
  if (!done) return req.error(done.error());
  if (!req.bytes(std::span<const std::byte>(buffer.data(), packer.bytes()))) return;
  for (const fs::Entry& child : referenced) req.fs().add_reference(child, req.ino());
}

void releasedir(Request& req) {
  req.result(req.fs().releasedir(req.ino(), req.arg<fuse_release_in>().fh));
}

void fsyncdir(Request& req) {
  const fs::Handle handle = req.arg<fuse_fsync_in>().fh;
  if (handle != 0) return req.result(req.fs().fsyncdir(req.ino(), handle));
  // The root was opened between two epochs, without a handle. Only a handle is told of a loss.
  const Result<fs::OpenReply> open = req.fs().opendir(req.ino());
  if (!open) return req.error(open.error());
  const Result<void> synced = req.fs().fsyncdir(req.ino(), open->handle);
  (void)req.fs().releasedir(req.ino(), open->handle);
  req.result(synced);
}

}  // namespace

void add_dir_ops(Handlers& ops) {
  ops[FUSE_OPENDIR] = opendir;
  ops[FUSE_READDIR] = list;
  ops[FUSE_READDIRPLUS] = list;
  ops[FUSE_RELEASEDIR] = releasedir;
  ops[FUSE_FSYNCDIR] = fsyncdir;
}

}  // namespace etcfs::fuse
