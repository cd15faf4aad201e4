// Channel: checksummed frames between the two sides of a replication (docs/format/replication.md).
// Its functions block, and each error has a message.
#pragma once

#include <string>
#include <string_view>

#include "base/result.h"
#include "base/units.h"
#include "replica/mount.h"

namespace etcfs::replica {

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
  kOpenDryRun,     // as kOpen; the receiver changes nothing, and sends kDone after kReady
  kNames,  // of the source's own snapshots; the replies are kNames (the missing ones) and kDone
  kSkip,   // instead of kCommit: this carried snapshot cannot be read. The reply is kDone
};
inline constexpr std::size_t kMaxFrameBytes = kMiB;

struct Frame {
  FrameKind kind = FrameKind::kEnd;
  std::string_view payload;  // until the next frame is read
};

class Channel {
 public:
  // `peer` names the other side in messages.
  Channel(Pipe& pipe, std::string peer) : pipe_(pipe), peer_(std::move(peer)) {}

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

  // Sends the first frame of a run, and returns the reply kLocked. `feature` names the run in the
  // error for a receiver that does not know its kind.
  Result<std::string_view> open(FrameKind kind, std::string_view payload, std::string_view feature);

  Err unexpected(FrameKind kind) const;
  std::uint64_t bytes_written() const { return written_; }
  bool is_greeted() const { return greeted_; }  // the other side speaks this protocol

 private:
  Result<void> write_all(std::string_view bytes);
  // Reads into buffer_, which is shorter only at the end of the input.
  Result<void> fill(std::size_t bytes);
  Result<void> read_greeting();

  Pipe& pipe_;
  const std::string peer_;
  std::string buffer_;
  std::uint64_t written_ = 0;
  bool greeted_ = false;
};

}  // namespace etcfs::replica
