// The wire format of the channel: a header of fixed size, and a payload that belongs to a service
// (docs/architecture/peer-channel.md#frames).
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "base/result.h"
#include "peer/channel.h"

namespace etcfs::peer {

inline constexpr std::size_t kHeaderBytes = 40;

enum class FrameType : std::uint8_t {
  kHello = 1,    // the node with the greater name offers the connection
  kWelcome = 2,  // the other node has chosen it
  kPing = 3,
  kPong = 4,
  kRequest = 5,
  kReply = 6,
  kRefusal = 7,  // no handler has run or will run
};

struct Frame {
  FrameType type = FrameType::kPing;
  Service service{};     // of a request and its answer
  std::uint64_t id = 0;  // the same; ascending on a connection
  Time stamp{};          // the sender's clock
  Time echo{};           // of a request: the latest stamp that its sender has received
  Nanos lease{};         // of a request: how long the sender's epoch lasts after that receipt
  std::string payload;   // of a request or reply
  bool operator==(const Frame&) const = default;
};

std::string encode(const Frame& frame);

// Splits a byte stream into frames. It judges a header before the payload arrives, and so holds at
// most one frame beyond the bytes of the last append().
class FrameReader {
 public:
  void append(std::string_view bytes);
  // Empty if more bytes are needed. After kInvalid, the stream cannot be continued.
  Result<std::optional<Frame>> next();

 private:
  std::string buffer_;
  std::size_t consumed_ = 0;
};

}  // namespace etcfs::peer
