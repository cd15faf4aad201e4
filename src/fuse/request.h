// Request: one FUSE request while its handler runs. It ends with at most one reply, which is sent
// in the moment that fs returned.
//
// A reply that the kernel no longer wants (the caller was killed, the mount is gone) is not an
// error, except where it carried an open handle: the RELEASE will not come then. Those replies say
// so.
#pragma once

#include <cstddef>
#include <set>
#include <span>
#include <string_view>

#include "base/result.h"
#include "fs/filesystem.h"
#include "fs/types.h"
#include "fuse/caller_info.h"
#include "fuse/kill_watch.h"
#include "fuse/protocol.h"
#include "fuse/scheduling/write_order.h"
#include "fuse/session.h"

namespace etcfs::fuse {

// What handlers need from the session.
class Connection {
 public:
  // `error` is 0 or a positive errno. False: the kernel did not take the reply.
  virtual bool reply(std::uint64_t unique, int error, ReplyParts payload) = 0;

  fs::Filesystem* fs;  // null between two epochs
  const SessionOptions options;
  WriteOrder write_order;
  std::set<fs::Handle> failed_writers;  // a direct write has failed since their last truncate

 protected:
  Connection(fs::Filesystem& filesystem, SessionOptions opts)
      : fs(&filesystem), options(std::move(opts)) {}
  ~Connection() = default;
};

// Precedes the error of a request that does not reach its handler. Blocks for a WRITE.
void note_refused(fs::Filesystem& fs, const fuse_in_header& request);

class Request {
 public:
  // `written` has the bytes of a WRITE. If it is null, they follow the argument.
  Request(Connection& connection, const fuse_in_header& header, const KillWatch::Watched& watched,
          block::Buffer* written);
  Request(const Request&) = delete;
  Request& operator=(const Request&) = delete;

  bool has_fs() const { return fs_ != nullptr; }  // false only for a request without a reply
  fs::Filesystem& fs() const { return *fs_; }
  const SessionOptions& options() const { return connection_.options; }
  const fs::Caller& caller() const { return caller_; }
  const fuse_in_header& header() const { return header_; }
  std::uint32_t opcode() const { return header_.opcode; }
  std::uint64_t node() const { return header_.nodeid; }
  Ino ino() const { return to_ino(header_.nodeid); }
  block::Buffer* written() const { return written_; }
  // The argument as the kernel sent it.
  template <class T>
  const T& arg() const {
    return argument<T>(header_);
  }
  // What follows an argument of that size: names, each with a final NUL, or data.
  const char* after(std::size_t argument_bytes) const { return &arg<char>() + argument_bytes; }

  void set_umask(std::uint32_t mask) { caller_.umask = mask; }
  void note_stored() { connection_.write_order.remove(header_); }  // the next part may follow
  void refuse_later_parts(int error) { connection_.write_order.refuse_later_parts(header_, error); }
  int refusal_of_earlier_part() const { return connection_.write_order.refusal_of(header_); }
  std::set<fs::Handle>& failed_writers() const { return connection_.failed_writers; }
  // True if the handler has sent no reply, because the node's epoch was over before it began.
  bool must_repeat() const { return must_repeat_; }

  void error(int err);
  void error(Reason reason);  // kFenced: no answer; the session has it done by the next Filesystem
  void result(const Result<void>& result);       // 0 or the error
  bool bytes(std::span<const std::byte> bytes);  // false: the kernel did not take it
  template <class T>
  bool payload(const T& pod) {
    return bytes(std::as_bytes(std::span<const T, 1>(&pod, 1)));
  }
  void pieces(const fs::ReadReply& read);

  void entry(const Result<fs::Entry>& entry, bool named = true);  // named: an entry of ino()
  void attr(const Result<fs::AttrReply>& attr);

 private:
  bool reply(int err, ReplyParts payload);

  Connection& connection_;
  const fuse_in_header& header_;
  const KillWatch::Watched& watched_;
  fs::Filesystem* const fs_;
  block::Buffer* const written_;
  bool replied_ = false, must_repeat_ = false;
  fs::Caller caller_;
  bool credentials_read_ = false;
  std::optional<fs::Credentials> credentials_;
};

}  // namespace etcfs::fuse
