#include "peer/frame.h"

#include <gtest/gtest.h>

namespace etcfs::peer {
namespace {

const Frame kRequest{FrameType::kRequest, Service::kForwarding, 3,    Time(Nanos(4)),
                     Time(Nanos(5)),      Nanos(0x106),         "abc"};

TEST(Frame, HasTheDocumentedLayout) {
  std::string expected(kHeaderBytes, 0);
  for (const auto& [at, value] :
       {std::pair(0, 3), {4, 5}, {5, 2}, {8, 3}, {16, 4}, {24, 5}, {32, 6}, {33, 1}})
    expected[at] = static_cast<char>(value);
  EXPECT_EQ(encode(kRequest), expected + "abc");
}

TEST(Frame, ArrivesInAnyPieces) {
  const std::vector<Frame> sent{kRequest, {.type = FrameType::kPong}, kRequest};
  std::string stream;
  for (const Frame& frame : sent) stream += encode(frame);
  for (std::size_t piece = 1; piece <= stream.size(); piece++) {
    FrameReader reader;
    std::vector<Frame> received;
    for (std::size_t at = 0; at < stream.size(); at += piece) {
      reader.append(stream.substr(at, piece));
      while (const std::optional<Frame> frame = *reader.next()) received.push_back(*frame);
    }
    EXPECT_TRUE(received == sent) << piece;
  }
}

TEST(Frame, AnInvalidHeaderIsRefusedBeforeItsPayload) {
  const auto refusal = [](std::size_t at, int value) {
    std::string header = encode(kRequest).substr(0, kHeaderBytes);
    header[at] = static_cast<char>(value);
    FrameReader reader;
    reader.append(header);
    const auto frame = reader.next();
    return frame ? "" : frame.message();
  };
  EXPECT_EQ(refusal(2, 3), "");
  EXPECT_EQ(refusal(2, 4), "a frame is too long");
  EXPECT_EQ(refusal(4, static_cast<int>(FrameType::kPing)), "a frame is too long");
  for (const int type : {0, 8, 255}) EXPECT_EQ(refusal(4, type), "a frame has an unknown type");
  EXPECT_EQ(refusal(6, 1), "a frame has an unknown type");
  for (const std::size_t at : {23, 31, 39})
    EXPECT_EQ(refusal(at, 0x40), "a frame has an invalid time");
}

}  // namespace
}  // namespace etcfs::peer
