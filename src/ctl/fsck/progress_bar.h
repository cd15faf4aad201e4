// One line of progress that redraws itself, at most ten times a second.
#pragma once

#include <fmt/format.h>

#include <algorithm>
#include <ostream>

#include "rt/rt.h"

namespace etcfs::ctl {

class ProgressBar {
 public:
  explicit ProgressBar(std::ostream& out) : out_(out) {}

  // With a `total` of 0, only the count is shown.
  void show(std::string_view phase, std::uint64_t done, std::uint64_t total) {
    if (phase == phase_ && (done != total || done == done_) && rt::now() < next_draw_) return;
    phase_ = phase;
    done_ = done;
    next_draw_ = rt::now() + 100ms;
    std::string line = fmt::format("{:16}", phase);
    if (total > 0) {
      const std::uint64_t percent = 100 * std::min(done, total) / total;
      line +=
          fmt::format("[{:{}}] {:3}% ", std::string(percent * kCells / 100, '='), kCells, percent);
    }
    if (done > 0) line += std::to_string(done);
    draw(line);
  }

  void clear() {
    if (width_ > 0) draw({});
  }

 private:
  static constexpr std::size_t kCells = 40;

  void draw(const std::string& line) {
    out_ << fmt::format("{:{}}\r", line, width_ + 1) << std::flush;
    width_ = line.size();
  }

  std::ostream& out_;
  std::string phase_;
  std::uint64_t done_ = 0;
  Time next_draw_;
  std::size_t width_ = 0;  // of the line on the screen
};

}  // namespace etcfs::ctl
