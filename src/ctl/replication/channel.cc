#include "ctl/replication/channel.h"

#include <fmt/format.h>
#include <poll.h>
#include <unistd.h>
#include <xxhash.h>

#include <array>
#include <span>

#include "base/text.h"
#include "block/little_endian.h"
#include "ctl/progress/waiting.h"

namespace etcfs::ctl::replication {
namespace {

constexpr std::string_view kGreeting = "EtcFS replication 1\n";
constexpr std::size_t kFrameHeaderBytes = 16;

// The first word has the kind in its lowest byte, and the length above.
std::uint64_t frame_checksum(std::uint64_t first_word, std::string_view payload) {
  return XXH3_64bits_withSeed(payload.data(), payload.size(), first_word);
}

// Returns false if nothing has happened in that time.
bool await_events(std::span<pollfd> wanted, Nanos timeout) {
  const auto milliseconds = std::chrono::duration_cast<std::chrono::milliseconds>(timeout);
  return ::poll(wanted.data(), wanted.size(), static_cast<int>(milliseconds.count())) != 0;
}

}  // namespace

Err Channel::silence() const {
  return Err(Reason::kTimeout, peer_ + " has been silent for longer than --idle-timeout");
}

Err Channel::unexpected(FrameKind kind) const {
  if (kind == FrameKind::kEnd)
    return Err(Reason::kShutdown, peer_ + " or the pipe has closed the connection");
  return invalid(peer_ + " has sent an unexpected message");
}

Result<void> Channel::write(FrameKind kind, std::string_view payload) {
  if (payload.size() > kMaxFrameBytes) return invalid("a message is too long");
  std::string header(kFrameHeaderBytes, '\0');
  const std::uint64_t first_word = payload.size() << 8 | static_cast<std::uint8_t>(kind);
  block::store_le(header, 0, first_word);
  block::store_le(header, 8, frame_checksum(first_word, payload));
  if (written_ == 0) header.insert(0, kGreeting);
  ETCFS_CHECK(write_all(header));
  return write_all(payload);
}

Result<void> Channel::write_all(std::string_view bytes) {
  for (Waiting waiting(peer_ + " to accept data"); !bytes.empty(); waiting.note_progress()) {
    const ssize_t done = ::write(output_, bytes.data(), bytes.size());
    if (done > 0) {
      bytes.remove_prefix(static_cast<std::size_t>(done));
      written_ += static_cast<std::uint64_t>(done);
      continue;
    }
    if (errno == EINTR) continue;
    if (errno == EAGAIN) {
      std::array<pollfd, 2> wanted{{{output_, POLLOUT}, {input_, POLLIN}}};
      if (!await_events(wanted, idle_timeout_)) return silence();
      if (wanted[1].revents == 0) continue;
    } else if (errno != EPIPE && errno != ECONNRESET) {
      return invalid(system_failure("cannot write to " + peer_).message());
    }
    // The two sides take turns, so only an error or the end can arrive now.
    ETCFS_TRY(const Frame frame, read());
    return unexpected(frame.kind);
  }
  return {};
}

Result<void> Channel::fill(std::size_t bytes) {
  buffer_.resize(bytes);
  Waiting waiting("a message from " + peer_);
  for (std::size_t done = 0; done < bytes; waiting.note_progress()) {
    pollfd wanted{input_, POLLIN};
    if (!await_events({&wanted, 1}, idle_timeout_)) return silence();
    if (wanted.revents == 0) continue;
    const ssize_t got = ::read(input_, buffer_.data() + done, bytes - done);
    if (got > 0) {
      done += static_cast<std::size_t>(got);
    } else if (got == 0 || errno == ECONNRESET) {
      buffer_.resize(done);
      break;
    } else if (errno != EINTR && errno != EAGAIN) {
      return invalid(system_failure("cannot read from " + peer_).message());
    }
  }
  return {};
}

Result<void> Channel::read_greeting() {
  ETCFS_CHECK(fill(kGreeting.size()));
  greeted_ = buffer_ == kGreeting;
  if (greeted_) return {};
  if (kGreeting.starts_with(buffer_)) return unexpected(FrameKind::kEnd);
  return invalid(fmt::format(
      "{} does not speak this version of the replication protocol, or something else writes to "
      "the pipe: it begins with {}",
      peer_, in_quotes(buffer_)));
}

Result<Frame> Channel::read() {
  if (!greeted_) ETCFS_CHECK(read_greeting());
  ETCFS_CHECK(fill(kFrameHeaderBytes));
  if (buffer_.empty()) return Frame{};
  if (buffer_.size() < kFrameHeaderBytes) return unexpected(FrameKind::kEnd);
  const std::uint64_t first_word = block::load_le(buffer_, 0), sum = block::load_le(buffer_, 8);
  const auto damaged = [this] { return invalid("data from " + peer_ + " was damaged on its way"); };
  if (first_word >> 8 > kMaxFrameBytes) return damaged();
  ETCFS_CHECK(fill(first_word >> 8));
  if (buffer_.size() < first_word >> 8) return unexpected(FrameKind::kEnd);
  if (frame_checksum(first_word, buffer_) != sum) return damaged();
  const auto kind = static_cast<FrameKind>(first_word & 0xff);
  if (kind == FrameKind::kError) return invalid(buffer_).context(peer_);
  return Frame{kind, buffer_};
}

Result<std::string_view> Channel::expect(FrameKind kind) {
  ETCFS_TRY(const Frame frame, read());
  if (frame.kind != kind) return unexpected(frame.kind);
  return frame.payload;
}

}  // namespace etcfs::ctl::replication
