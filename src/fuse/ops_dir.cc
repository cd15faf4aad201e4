// Listings.
#include <algorithm>
#include <vector>

#include "fuse/ops.h"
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

void opendir(fuse_req_t r, fuse_ino_t ino, fuse_file_info*) {
  Request req(r);
  const auto hidden = hidden_entry(req, req.arg<fuse_open_in>().flags);
  if (!hidden) return req.error(hidden.error());
  Result<fs::OpenReply> open = req.fs().opendir(to_ino(ino));
  if (!open) return req.error(open.error());
  if (hidden->has_value()) open->cache_readdir = false;
  if (!req.payload(to_open_out(*open))) (void)req.fs().releasedir(to_ino(ino), open->handle);
}

void list(fuse_req_t r, fuse_ino_t ino, size_t size, off_t offset, fuse_file_info* fi, bool plus) {
  Request req(r);
  const fs::Handle handle = fi->fh;
  const auto hidden = hidden_entry(req, req.arg<fuse_read_in>().flags);
  if (!hidden) return req.error(hidden.error());
  std::vector<std::byte> buffer(std::min<std::size_t>(size, kMaxTransfer));
  DirPacker packer(buffer.data(), buffer.size(), plus);
  std::vector<Ino> referenced;
  const Result<void> done = req.fs().readdir(
      to_ino(ino), handle, static_cast<std::uint64_t>(offset), plus, [&](const fs::DirItem& item) {
        if (item.name == "." && hidden->has_value())
          packer.add(
              {meta::kSnapshotsName, (*hidden)->ino, fs::FileType::kDirectory, item.next_offset});
        if (!packer.add(item)) return false;
        if (item.entry) referenced.push_back(item.entry->ino);
        return true;
      });
  if (!done) return req.error(done.error());
  if (!req.bytes(std::span<const std::byte>(buffer.data(), packer.bytes()))) return;
  for (const Ino child : referenced) req.fs().add_reference(child, to_ino(ino));
}

void readdir(fuse_req_t r, fuse_ino_t ino, size_t size, off_t offset, fuse_file_info* fi) {
  list(r, ino, size, offset, fi, false);
}

void readdirplus(fuse_req_t r, fuse_ino_t ino, size_t size, off_t offset, fuse_file_info* fi) {
  list(r, ino, size, offset, fi, true);
}

void releasedir(fuse_req_t r, fuse_ino_t ino, fuse_file_info* fi) {
  Request req(r);
  req.result(req.fs().releasedir(to_ino(ino), fi->fh));
}

void fsyncdir(fuse_req_t r, fuse_ino_t ino, int, fuse_file_info* fi) {
  Request req(r);
  if (fi->fh != 0) return req.result(req.fs().fsyncdir(to_ino(ino), fi->fh));
  // The root was opened between two epochs, without a handle. Only a handle is told of a loss.
  const Result<fs::OpenReply> open = req.fs().opendir(to_ino(ino));
  if (!open) return req.error(open.error());
  const Result<void> synced = req.fs().fsyncdir(to_ino(ino), open->handle);
  (void)req.fs().releasedir(to_ino(ino), open->handle);
  req.result(synced);
}

}  // namespace

void add_dir_ops(fuse_lowlevel_ops& ops) {
  ops.opendir = opendir;
  ops.readdir = readdir;
  ops.readdirplus = readdirplus;
  ops.releasedir = releasedir;
  ops.fsyncdir = fsyncdir;
}

}  // namespace etcfs::fuse
