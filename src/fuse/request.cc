#include "fuse/request.h"

#include <cerrno>
#include <optional>
#include <utility>

#include "fuse/reply.h"

namespace etcfs::fuse {

Request::Request(Connection& connection, const fuse_in_header& header,
                 const KillWatch::Watched& watched, block::Buffer* written)
    : connection_(connection),
      header_(header),
      watched_(watched),
      fs_(connection.fs),
      written_(written) {
  caller_.uid = header.uid;
  caller_.gid = header.gid;
  caller_.pid = static_cast<std::int32_t>(header.pid);
  caller_.request = header.unique & ~kResent;
  caller_.credentials = [this]() -> const fs::Credentials* {
    if (!std::exchange(credentials_read_, true))
      credentials_ = read_credentials(caller_.pid, caller_.uid);
    return credentials_ ? &*credentials_ : nullptr;
  };
  caller_.interrupted = [this] { return watched_.abandoned() || watched_.interrupted(); };
}

bool Request::reply(int err, ReplyParts payload) {
  ETCFS_ASSERT(!replied_ && !must_repeat_);
  replied_ = true;
  return connection_.reply(header_.unique, err, payload);
}

void Request::error(int err) { reply(err, {}); }

void Request::error(Reason reason) {
  if (reason != Reason::kFenced) return error(errno_of(reason));
  must_repeat_ = true;
}

void Request::result(const Result<void>& result) {
  if (result) {
    error(0);
  } else {
    error(result.error());
  }
}

void note_refused(fs::Filesystem& fs, const fuse_in_header& request) {
  if (request.opcode != FUSE_WRITE) return;
  const auto& in = argument<fuse_write_in>(request);
  fs.write_refused(to_ino(request.nodeid), in.offset, in.size, to_write_flags(in));
}

bool Request::bytes(std::span<const std::byte> bytes) { return reply(0, {&bytes, 1}); }

void Request::pieces(const fs::ReadReply& read) { reply(0, read.pieces); }

void Request::entry(const Result<fs::Entry>& entry, bool named) {
  if (!entry) return error(entry.error());
  // Absence without a time to keep it: plain ENOENT, which the kernel forgets at once.
  if (entry->ino.v == 0 && entry->entry_timeout <= Nanos{0}) return error(ENOENT);
  fuse_entry_out out = to_entry_out(*entry);
  if (entry->stand_in)
    out.nodeid = kStandInBit | Ino(entry->ino.family(), header_.unique >> 1 & kMaxIndex).v;
  if (payload(out) && entry->ino.v != 0 && !entry->stand_in)
    fs_->add_reference(*entry, named ? ino() : Ino{});
}

void Request::attr(const Result<fs::AttrReply>& attr) {
  if (!attr) return error(attr.error());
  payload(to_attr_out(*attr));
}

}  // namespace etcfs::fuse
