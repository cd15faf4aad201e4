// Open files: create, open, read, write and what goes with a descriptor.
#include <fcntl.h>
#include <sys/stat.h>

#include <cerrno>
#include <cstring>

#include "base/metrics.h"
#include "fs/open/own_open.h"
#include "fuse/eviction/eviction_guard.h"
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
    req.fs().add_reference(made->entry, req.ino());
  else
    (void)req.fs().release(ino, made->open.handle, 0);
}

void create(Request& req) {
  const auto& in = req.arg<fuse_create_in>();
  req.set_umask(in.umask);
  reply_created(req, req.fs().create(req.caller(), req.ino(), req.after(sizeof in), in.mode,
                                     static_cast<int>(in.flags)));
}

void create_unnamed(Request& req) {
  const auto& in = req.arg<fuse_create_in>();
  req.set_umask(in.umask);
  reply_created(req,
                req.fs().tmpfile(req.caller(), req.ino(), in.mode, static_cast<int>(in.flags)));
}

// FLUSH reports write errors and releases the POSIX locks of the closing process. A read-only
// descriptor needs it too, unless the kernel keeps the locks: the process may lock the file later,
// and no other request tells which process has closed a descriptor.
bool needs_flush(const Request& req, std::uint32_t open_flags) {
  return (open_flags & O_ACCMODE) != O_RDONLY || !req.options().local_locks;
}

void open(Request& req) {
  const Ino ino = req.ino();
  const auto& in = req.arg<fuse_open_in>();
  const int own = is_own_question(req.caller().pid) ? fs::kOpenByDaemon : 0;
  Result<fs::OpenReply> open = req.fs().open(req.caller(), ino, static_cast<int>(in.flags) | own);
  if (!open) return req.error(open.error());
  fuse_open_out out = to_open_out(*open);
  if (!needs_flush(req, in.flags)) out.open_flags |= FOPEN_NOFLUSH;
  if (!req.payload(out)) (void)req.fs().release(ino, open->handle, 0);
}

// The kernel names a lock owner only for a transfer that bypasses its cache.
void note_transfer(const Request& req, bool has_lock_owner, std::uint64_t offset) {
  if (req.options().evictions && !has_lock_owner)
    req.options().evictions->note_cached(req.ino(), offset);
}

void read(Request& req) {
  const auto& in = req.arg<fuse_read_in>();
  const bool direct = (in.read_flags & FUSE_READ_LOCKOWNER) != 0;
  note_transfer(req, direct, in.offset);
  const Result<fs::ReadReply> bytes = req.fs().read(req.ino(), in.fh, in.offset, in.size, direct);
  if (!bytes) return req.error(bytes.error());
  for (const auto piece : bytes->pieces) metrics::add(metrics::Counter::kReadBytes, piece.size());
  req.pieces(*bytes);
}

void write(Request& req) {
  const auto& in = req.arg<fuse_write_in>();
  note_transfer(req, (in.write_flags & FUSE_WRITE_LOCKOWNER) != 0, in.offset);
  const fs::WriteFlags flags = to_write_flags(in);
  if (const int error = flags.append ? req.refusal_of_earlier_part() : 0) return req.error(error);
  block::Buffer* const buffer = req.written();
  const auto bytes = buffer ? std::span<const std::byte>(buffer->data(), in.size)
                            : std::as_bytes(std::span(req.after(sizeof in), in.size));
  const Result<std::size_t> done =
      req.fs().write(req.caller(), req.ino(), in.fh, in.offset, bytes, flags, buffer);
  if (!done && flags.append && done.error() != Reason::kFenced)
    req.refuse_later_parts(errno_of(done.error()));
  if (!done) return req.error(done.error());
  req.note_stored();
  metrics::add(metrics::Counter::kWrittenBytes, *done);
  // The kernel sends no FSYNC after an asynchronous O_DIRECT write either.
  const bool o_direct = (in.flags & O_DIRECT) != 0;
  if ((flags.sync || flags.dsync) && (o_direct || req.fs().opened_direct(in.fh)))
    if (auto synced = req.fs().fsync(req.ino(), in.fh, !flags.sync); !synced) {
      req.failed_writers().insert(in.fh);
      if (synced.error() != Reason::kFenced) req.fs().invalidate_kernel_copy(req.ino());
      return req.error(synced.error());  // after a fence, the reply cache has the write
    }
  fuse_write_out out{};
  out.size = static_cast<std::uint32_t>(*done);
  req.payload(out);
}

void flush(Request& req) {
  const auto& in = req.arg<fuse_flush_in>();
  req.result(req.fs().flush(req.ino(), in.fh, in.lock_owner));
}

void release(Request& req) {
  const auto& in = req.arg<fuse_release_in>();
  const std::uint64_t flock_owner =
      (in.release_flags & FUSE_RELEASE_FLOCK_UNLOCK) ? in.lock_owner : 0;
  req.failed_writers().erase(in.fh);
  req.result(req.fs().release(req.ino(), in.fh, flock_owner));
}

void fsync(Request& req) {
  const auto& in = req.arg<fuse_fsync_in>();
  req.result(req.fs().fsync(req.ino(), in.fh, (in.fsync_flags & FUSE_FSYNC_FDATASYNC) != 0));
}

void lseek(Request& req) {
  const auto& in = req.arg<fuse_lseek_in>();
  if (in.whence != SEEK_DATA && in.whence != SEEK_HOLE) return req.error(EINVAL);
  const Result<std::uint64_t> at =
      req.fs().lseek(req.ino(), in.fh, in.offset,
                     in.whence == SEEK_DATA ? fs::SeekWhat::kData : fs::SeekWhat::kHole);
  if (!at) return req.error(at.error());
  fuse_lseek_out out{};
  out.offset = *at;
  req.payload(out);
}

void fallocate(Request& req) {
  const auto& in = req.arg<fuse_fallocate_in>();
  req.result(req.fs().fallocate(req.caller(), req.ino(), in.fh, static_cast<int>(in.mode),
                                in.offset, in.length));
}

void copy_file_range(Request& req) {
  const auto& in = req.arg<fuse_copy_file_range_in>();
  const Result<std::uint64_t> done = req.fs().copy_range(req.caller(), {.from = req.ino(),
                                                                        .to = to_ino(in.nodeid_out),
                                                                        .to_handle = in.fh_out,
                                                                        .from_offset = in.off_in,
                                                                        .to_offset = in.off_out,
                                                                        .length = in.len});
  if (!done) return req.error(done.error());
  fuse_write_out out{};
  out.size = static_cast<std::uint32_t>(*done);
  req.payload(out);
}

}  // namespace

void add_file_ops(Handlers& ops) {
  ops[FUSE_CREATE] = create;
  ops[FUSE_TMPFILE] = create_unnamed;
  ops[FUSE_OPEN] = open;
  ops[FUSE_READ] = read;
  ops[FUSE_WRITE] = write;
  ops[FUSE_FLUSH] = flush;
  ops[FUSE_RELEASE] = release;
  ops[FUSE_FSYNC] = fsync;
  ops[FUSE_LSEEK] = lseek;
  ops[FUSE_FALLOCATE] = fallocate;
  ops[FUSE_COPY_FILE_RANGE] = copy_file_range;
}

}  // namespace etcfs::fuse
