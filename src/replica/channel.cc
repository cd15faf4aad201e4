#include "replica/channel.h"

#include <fmt/format.h>
#include <xxhash.h>

#include "base/text.h"
#include "block/little_endian.h"

namespace etcfs::replica {
namespace {

constexpr std::string_view kGreeting = "EtcFS replication 1\n";
constexpr std::size_t kFrameHeaderBytes = 16;
constexpr const char* kUnexpected = " has sent an unexpected message";  // also in release 0.3

// The first word has the kind in its lowest byte, and the length above.
std::uint64_t frame_checksum(std::uint64_t first_word, std::string_view payload) {
  return XXH3_64bits_withSeed(payload.data(), payload.size(), first_word);
}

}  // namespace

Err Channel::unexpected(FrameKind kind) const {
  if (kind == FrameKind::kEnd)
    return Err(Reason::kShutdown, peer_ + " or the pipe has closed the connection");
  return invalid(peer_ + kUnexpected);
}

Result<std::string_view> Channel::open(FrameKind kind, std::string_view payload,
                                       std::string_view feature) {
  ETCFS_CHECK(write(kind, payload));
  Result<std::string_view> reply = expect(FrameKind::kLocked);
  if (reply || kind == FrameKind::kOpen || !reply.message().ends_with(kUnexpected)) return reply;
  return invalid(peer_ + " runs release 0.3, which lacks " + std::string(feature));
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
  ETCFS_TRY(const bool accepted, pipe_.write(bytes));
  if (accepted) {
    written_ += bytes.size();
    return {};
  }
  // The two sides take turns, so only an error or the end can arrive now.
  ETCFS_TRY(const Frame frame, read());
  return unexpected(frame.kind);
}

Result<void> Channel::fill(std::size_t bytes) {
  buffer_.resize(bytes);
  ETCFS_TRY(const std::size_t got, pipe_.read(buffer_));
  buffer_.resize(got);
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

}  // namespace etcfs::replica
