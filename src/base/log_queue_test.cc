#include "base/log_queue.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <cstdlib>
#include <string>

namespace etcfs::log {
namespace {

// Logs more than the queue holds while nobody reads. Exits with 0 if each line then arrives in
// order or is counted.
[[noreturn]] void overflow_and_read() {
  constexpr std::uint64_t kLines = 3000;
  std::array<int, 2> ends{};
  if (::pipe(ends.data()) != 0) std::abort();
  start_queue([&ends] { ::dup2(ends[1], STDERR_FILENO); });
  for (std::uint64_t n = 0; n < kLines; ++n)
    write(Level::kInfo, std::string(1000, 'x'), {field("n", n)});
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
  EXPECT_EXIT(overflow_and_read(), testing::ExitedWithCode(0), "");
}

}  // namespace
}  // namespace etcfs::log
