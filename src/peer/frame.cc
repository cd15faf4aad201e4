#include "peer/frame.h"

#include "block/little_endian.h"

namespace etcfs::peer {
namespace {

constexpr std::size_t kTypeAt = 4, kServiceAt = 5, kIdAt = 8, kStampAt = 16, kEchoAt = 24,
                      kLeaseAt = 32;
constexpr std::uint64_t kTimeLimit = std::uint64_t{1} << 62;  // the sum of two cannot overflow

}  // namespace

std::string encode(const Frame& frame) {
  ETCFS_ASSERT(frame.payload.size() <= kMaxPayloadBytes);
  std::string bytes;
  bytes.reserve(kHeaderBytes + frame.payload.size());
  bytes.resize(kHeaderBytes);
  block::store_le(bytes, 0, frame.payload.size(), 4);
  bytes[kTypeAt] = static_cast<char>(frame.type);
  bytes[kServiceAt] = static_cast<char>(frame.service);
  block::store_le(bytes, kIdAt, frame.id);
  block::store_le(bytes, kStampAt, frame.stamp.time_since_epoch().count());
  block::store_le(bytes, kEchoAt, frame.echo.time_since_epoch().count());
  block::store_le(bytes, kLeaseAt, frame.lease.count());
  bytes += frame.payload;
  return bytes;
}

void FrameReader::append(std::string_view bytes) {
  buffer_.erase(0, std::exchange(consumed_, 0));
  buffer_ += bytes;
}

Result<std::optional<Frame>> FrameReader::next() {
  const std::string_view bytes = std::string_view(buffer_).substr(consumed_);
  if (bytes.size() < kHeaderBytes) return std::optional<Frame>();
  const std::uint64_t first = block::load_le(bytes, 0);
  const std::size_t payload_bytes = first & UINT32_MAX;
  const auto type = static_cast<FrameType>(bytes[kTypeAt]);
  const std::uint64_t stamp = block::load_le(bytes, kStampAt),
                      echo = block::load_le(bytes, kEchoAt),
                      lease = block::load_le(bytes, kLeaseAt);
  if (type < FrameType::kHello || type > FrameType::kRefusal || first >> 48 != 0)
    return invalid("a frame has an unknown type");
  const bool has_payload = type == FrameType::kRequest || type == FrameType::kReply;
  if (payload_bytes > (has_payload ? kMaxPayloadBytes : 0)) return invalid("a frame is too long");
  if ((stamp | echo | lease) >= kTimeLimit) return invalid("a frame has an invalid time");
  if (bytes.size() < kHeaderBytes + payload_bytes) return std::optional<Frame>();
  consumed_ += kHeaderBytes + payload_bytes;
  return std::optional(Frame{.type = type,
                             .service = static_cast<Service>(bytes[kServiceAt]),
                             .id = block::load_le(bytes, kIdAt),
                             .stamp = Time(Nanos(stamp)),
                             .echo = Time(Nanos(echo)),
                             .lease = Nanos(lease),
                             .payload = std::string(bytes.substr(kHeaderBytes, payload_bytes))});
}

}  // namespace etcfs::peer
