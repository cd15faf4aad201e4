#include "base/log_queue.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <cstdio>
#include <cstdlib>
#include <string>

namespace etcfs::log {
namespace {

// Logs more than the queue holds while nobody reads. Exits with 0 if each line then arrives in
// order or is counted.
[[noreturn]] void overflow_and_read(Writer writer) {
  constexpr std::uint64_t kLines = 3000;
  std::array<int, 2> ends{};
  if (::pipe(ends.data()) != 0) std::abort();
  start_queue(writer, [&ends] { ::dup2(ends[1], STDERR_FILENO); });
  for (std::uint64_t n = 0; n < kLines; ++n)
    if (n % 2 == 0)
      write(Level::kInfo, std::string(1000, 'x'), {field("n", n)});
    else
      std::fputs(fmt::format("{:1000} n={}\n", "a library", n).c_str(), stderr);
  const std::string report = fmt::format("lines are missing lines={}\n", dropped_lines());
  std::string text;
  for (std::array<char, 4096> piece{}; !text.ends_with(report);)
    text.append(piece.data(), ::read(ends[0], piece.data(), piece.size()));
  std::uint64_t lines = 0;
  for (std::size_t at = 0; (at = text.find(fmt::format(" n={}\n", lines), at)) != text.npos;)
    ++lines;
  ::_exit(dropped_lines() > 0 && lines + dropped_lines() == kLines ? 0 : 1);
}

TEST(LogQueue, ABlockedLogStopsNobodyAndCountsWhatItDrops) {
  EXPECT_EXIT(overflow_and_read(Writer::kPermanent), testing::ExitedWithCode(0), "");
  EXPECT_EXIT(overflow_and_read(Writer::kTransient), testing::ExitedWithCode(0), "");
}

}  // namespace
}  // namespace etcfs::log
