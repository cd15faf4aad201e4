#include "fuse/request.h"

#include <sys/uio.h>

#include <cerrno>
#include <optional>
#include <utility>
#include <vector>

#include "fuse/ops.h"
#include "fuse/reply.h"

namespace etcfs::fuse {

Request::Request(fuse_req_t req, bool lock_wait) : req_(req) {
  Context& context = *static_cast<Context*>(fuse_req_userdata(req));
  fs_ = context.fs;
  again_ = context.again;
  written_ = context.written;
  header_ = static_cast<const fuse_in_header*>(context.raw);
  caller_.uid = header_->uid;
  caller_.gid = header_->gid;
  caller_.pid = static_cast<std::int32_t>(header_->pid);
  caller_.umask = fuse_req_ctx(req)->umask;
  caller_.request = header_->unique & ~kResent;
  caller_.credentials = [this]() -> const fs::Credentials* {
    if (!std::exchange(credentials_read_, true))
      credentials_ = read_credentials(caller_.pid, caller_.uid);
    return credentials_ ? &*credentials_ : nullptr;
  };
  if (lock_wait) {
    caller_.interrupted = [req, abandoned = context.abandoned] {
      return *abandoned || fuse_req_interrupted(req) != 0;
    };
  } else {
    caller_.interrupted = [this] {
      return fuse_req_interrupted(req_) != 0 && is_dying(caller_.pid);
    };
  }
}

// A killed fiber (the crash of a simulated node, never of a daemon) leaves without an answer.
Request::~Request() = default;

void Request::before_control() const {
  static_cast<Context*>(fuse_req_userdata(req_))->before_control();
}

void Request::error(int err) {
  ETCFS_ASSERT(req_);
  fuse_reply_err(std::exchange(req_, nullptr), err);
}

void Request::error(Reason reason) {
  if (reason != Reason::kFenced) return error(errno_of(reason));
  *again_ = true;
  none();
}

void Request::result(const Result<void>& result) {
  if (result) {
    error(0);
  } else {
    error(result.error());
  }
}

bool Request::bytes(std::span<const std::byte> bytes) {
  ETCFS_ASSERT(req_);
  return fuse_reply_buf(std::exchange(req_, nullptr), reinterpret_cast<const char*>(bytes.data()),
                        bytes.size()) == 0;
}

void Request::pieces(const fs::ReadReply& reply) {
  ETCFS_ASSERT(req_);
  if (reply.pieces.empty()) {
    bytes({});
    return;
  }
  std::vector<iovec> iov;
  iov.reserve(reply.pieces.size());
  for (auto piece : reply.pieces)
    iov.push_back({const_cast<std::byte*>(piece.data()), piece.size()});
  fuse_reply_iov(std::exchange(req_, nullptr), iov.data(), static_cast<int>(iov.size()));
}

void Request::none() { fuse_reply_none(std::exchange(req_, nullptr)); }

void Request::entry(const Result<fs::Entry>& entry, bool named) {
  if (!entry) return error(entry.error());
  // Absence without a time to keep it: plain ENOENT, which the kernel forgets at once.
  if (entry->ino.v == 0 && entry->entry_timeout <= Nanos{0}) return error(ENOENT);
  fuse_entry_out out = to_entry_out(*entry);
  if (entry->stand_in)
    out.nodeid = kStandInBit | Ino(entry->ino.family(), header_->unique >> 1 & kMaxIndex).v;
  if (payload(out) && entry->ino.v != 0 && !entry->stand_in)
    fs_->add_reference(entry->ino, named ? ino() : Ino{});
}

void Request::attr(const Result<fs::AttrReply>& attr) {
  if (!attr) return error(attr.error());
  payload(to_attr_out(*attr));
}

}  // namespace etcfs::fuse
