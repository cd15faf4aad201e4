// Open files: create, open, read, write and what goes with a descriptor.
#include <fcntl.h>
#include <sys/stat.h>

#include <cerrno>
#include <cstring>

#include "base/metrics.h"
#include "fs/open/own_open.h"
#include "fuse/kernel_size.h"
#include "fuse/ops.h"
#include "fuse/reply.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

void reply_created(Request& req, const Result<fs::Filesystem::Created>& made) {
  if (!made) return req.error(made.error());
  const Ino ino = made->entry.ino;
  struct {
    fuse_entry_out entry;
    fuse_open_out open;
  } out{to_entry_out(made->entry), to_open_out(made->open)};
  static_assert(sizeof out == sizeof(fuse_entry_out) + sizeof(fuse_open_out));
  if (req.payload(out))
    req.fs().add_reference(ino, req.ino());
  else
    (void)req.fs().release(ino, made->open.handle, 0);
}

void create(fuse_req_t r, fuse_ino_t parent, const char* name, mode_t mode, fuse_file_info*) {
  Request req(r);
  const auto flags = static_cast<int>(req.arg<fuse_create_in>().flags);
  reply_created(req, req.fs().create(req.caller(), to_ino(parent), name, mode, flags));
}

// FLUSH reports write errors and releases the POSIX locks of the closing process. A read-only
// descriptor needs it too, unless the kernel keeps the locks: the process may lock the file later,
// and no other request tells which process has closed a descriptor.
bool needs_flush(fuse_req_t r, std::uint32_t open_flags) {
  return (open_flags & O_ACCMODE) != O_RDONLY ||
         !static_cast<const Context*>(fuse_req_userdata(r))->local_locks;
}

void open(fuse_req_t r, fuse_ino_t node, fuse_file_info*) {
  Request req(r);
  const Ino ino = to_ino(node);
  const auto& in = req.arg<fuse_open_in>();
  const int own = is_own_question(req.caller().pid) ? fs::kOpenByDaemon : 0;
  Result<fs::OpenReply> open = req.fs().open(req.caller(), ino, static_cast<int>(in.flags) | own);
  if (!open) return req.error(open.error());
  fuse_open_out out = to_open_out(*open);
  if (!needs_flush(r, in.flags)) out.open_flags |= FOPEN_NOFLUSH;
  if (!req.payload(out)) (void)req.fs().release(ino, open->handle, 0);
}

void read(fuse_req_t r, fuse_ino_t ino, size_t size, off_t offset, fuse_file_info* fi) {
  Request req(r);
  const Result<fs::ReadReply> bytes =
      req.fs().read(to_ino(ino), fi->fh, static_cast<std::uint64_t>(offset), size,
                    (req.arg<fuse_read_in>().read_flags & FUSE_READ_LOCKOWNER) != 0);
  if (!bytes) return req.error(bytes.error());
  for (const auto piece : bytes->pieces) metrics::add(metrics::Counter::kReadBytes, piece.size());
  req.pieces(*bytes);
}

void write(fuse_req_t r, fuse_ino_t ino, const char* data, size_t size, off_t offset,
           fuse_file_info* fi) {
  Request req(r);
  const fs::WriteFlags flags = to_write_flags(req.arg<fuse_write_in>());
  block::Buffer* const buffer = req.written();
  const auto bytes = buffer ? std::span<const std::byte>(buffer->data(), size)
                            : std::as_bytes(std::span(data, size));
  const Result<std::size_t> done = req.fs().write(
      req.caller(), to_ino(ino), fi->fh, static_cast<std::uint64_t>(offset), bytes, flags, buffer);
  if (!done) return req.error(done.error());
  metrics::add(metrics::Counter::kWrittenBytes, *done);
  // The kernel sends no FSYNC after an asynchronous O_DIRECT write either.
  const bool o_direct = (req.arg<fuse_write_in>().flags & O_DIRECT) != 0;
  if ((flags.sync || flags.dsync) && (o_direct || req.fs().opened_direct(fi->fh)))
    if (auto synced = req.fs().fsync(to_ino(ino), fi->fh, !flags.sync); !synced)
      return req.error(synced.error());  // after a fence, the reply cache has the write
  fuse_write_out out{};
  out.size = static_cast<std::uint32_t>(*done);
  req.payload(out);
}

void flush(fuse_req_t r, fuse_ino_t ino, fuse_file_info* fi) {
  Request req(r);
  req.result(req.fs().flush(to_ino(ino), fi->fh, fi->lock_owner));
}

void release(fuse_req_t r, fuse_ino_t ino, fuse_file_info* fi) {
  Request req(r);
  const auto& in = req.arg<fuse_release_in>();
  const std::uint64_t flock_owner =
      (in.release_flags & FUSE_RELEASE_FLOCK_UNLOCK) ? in.lock_owner : 0;
  req.result(req.fs().release(to_ino(ino), fi->fh, flock_owner));
}

void fsync(fuse_req_t r, fuse_ino_t ino, int data_only, fuse_file_info* fi) {
  Request req(r);
  req.result(req.fs().fsync(to_ino(ino), fi->fh, data_only != 0));
}

void lseek(fuse_req_t r, fuse_ino_t ino, off_t offset, int whence, fuse_file_info* fi) {
  Request req(r);
  if (whence != SEEK_DATA && whence != SEEK_HOLE) return req.error(EINVAL);
  const Result<std::uint64_t> at =
      req.fs().lseek(to_ino(ino), fi->fh, static_cast<std::uint64_t>(offset),
                     whence == SEEK_DATA ? fs::SeekWhat::kData : fs::SeekWhat::kHole);
  if (!at) return req.error(at.error());
  fuse_lseek_out out{};
  out.offset = *at;
  req.payload(out);
}

void fallocate(fuse_req_t r, fuse_ino_t ino, int mode, off_t offset, off_t length,
               fuse_file_info* fi) {
  Request req(r);
  req.result(req.fs().fallocate(req.caller(), to_ino(ino), fi->fh, mode,
                                static_cast<std::uint64_t>(offset),
                                static_cast<std::uint64_t>(length)));
}

void copy_file_range(fuse_req_t r, fuse_ino_t from, off_t from_offset, fuse_file_info*,
                     fuse_ino_t to, off_t to_offset, fuse_file_info* to_file, size_t length, int) {
  Request req(r);
  const Result<std::uint64_t> done =
      req.fs().copy_range(req.caller(), {.from = to_ino(from),
                                         .to = to_ino(to),
                                         .to_handle = to_file->fh,
                                         .from_offset = static_cast<std::uint64_t>(from_offset),
                                         .to_offset = static_cast<std::uint64_t>(to_offset),
                                         .length = length});
  if (!done) return req.error(done.error());
  fuse_write_out out{};
  out.size = static_cast<std::uint32_t>(*done);
  req.payload(out);
}

}  // namespace

void handle_tmpfile(fuse_req_t r) {
  Request req(r);
  const auto& in = req.arg<fuse_create_in>();
  fs::Caller caller = req.caller();
  caller.umask = in.umask;
  reply_created(req, req.fs().tmpfile(caller, req.ino(), in.mode, static_cast<int>(in.flags)));
}

// Without a handler libfuse answers ENOSYS, and the kernel does what it can by itself and asks no
// more: poll, bmap, access.
void add_file_ops(fuse_lowlevel_ops& ops) {
  ops.create = create;
  ops.open = open;
  ops.read = read;
  ops.write = write;
  ops.flush = flush;
  ops.release = release;
  ops.fsync = fsync;
  ops.lseek = lseek;
  ops.fallocate = fallocate;
  ops.copy_file_range = copy_file_range;
}

}  // namespace etcfs::fuse
