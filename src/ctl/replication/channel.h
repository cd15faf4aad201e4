// Channel: checksummed frames between the two sides of a replication (docs/format/replication.md).
// Its functions block the thread, and each error has a message.
#pragma once

#include <string>
#include <string_view>

#include "base/result.h"
#include "base/units.h"

namespace etcfs::ctl::replication {

enum class FrameKind : std::uint8_t {
  kEnd,  // the other side has closed the channel between two frames; never sent
  kError,
  kOpen,
  kLocked,
  kOffer,
  kReady,
  kBegin,
  kData,
  kCommit,
  kDone,
  kSize,  // the length of the whole stream, as in Commit; it precedes the files' data
  kFinish,
  kOpenForRepair,  // the path of a volume; the reply is kLocked, although nothing is locked
  kFetch,          // the reply is kData or kUnreadable
  kUnreadable,     // the cause
};
inline constexpr std::size_t kMaxFrameBytes = kMiB;

struct Frame {
  FrameKind kind = FrameKind::kEnd;
  std::string_view payload;  // until the next frame is read
};

class Channel {
 public:
  // `peer` names the other side in messages. The caller owns the descriptors.
  Channel(int input, int output, std::string peer, Nanos idle_timeout)
      : input_(input), output_(output), peer_(std::move(peer)), idle_timeout_(idle_timeout) {}

  // Fails with the other side's error if that arrives while the output is blocked or closed.
  Result<void> write(FrameKind kind, std::string_view payload);
  // A frame of the kind kError becomes an error.
  Result<Frame> read();
  Result<std::string_view> expect(FrameKind kind);

  template <class Message>
  Result<Message> expect(FrameKind kind, Result<Message> (*decode)(std::string_view)) {
    ETCFS_TRY(const std::string_view payload, expect(kind));
    return decode(payload).context("a message from " + peer_);
  }

  Err unexpected(FrameKind kind) const;
  std::uint64_t bytes_written() const { return written_; }
  bool is_greeted() const { return greeted_; }  // the other side speaks this protocol

 private:
  Result<void> write_all(std::string_view bytes);
  // Reads into buffer_, which is shorter only at the end of the input.
  Result<void> fill(std::size_t bytes);
  Result<void> read_greeting();
  Err silence() const;

  const int input_, output_;
  const std::string peer_;
  const Nanos idle_timeout_;
  std::string buffer_;
  std::uint64_t written_ = 0;
  bool greeted_ = false;
};

}  // namespace etcfs::ctl::replication
