// The parts of volume and snapshot records that decide how long they stay (docs/retention.md).
// Both need the feature `retention`.
#pragma once

#include <array>
#include <cstdint>
#include <set>
#include <string>
#include <string_view>

#include "base/result.h"

namespace etcfs::meta {

// The tags of the holds on a volume or snapshot. Nothing may remove it while there is one.
using Holds = std::set<std::string>;
inline constexpr std::size_t kMaxHolds = 16, kMaxHoldBytes = 128;

// How many scheduled snapshots a volume keeps, one for each of the last hours, days and weeks.
struct Schedule {
  std::uint32_t hourly = 0, daily = 0, weekly = 0;
  bool active() const { return hourly > 0 || daily > 0 || weekly > 0; }
  friend bool operator==(Schedule, Schedule) = default;
};
inline constexpr std::uint32_t kMaxScheduleCount = 1000;

struct SchedulePeriod {
  std::string_view name;
  std::uint32_t Schedule::*count;
  std::uint64_t hours, offset;
  // Numbers the periods in UTC, given the hours since 1970.
  std::uint64_t of(std::uint64_t hour) const { return (hour + offset) / hours; }
};
// From short to long. A week begins on Monday, and 1970 began on a Thursday.
inline constexpr std::array<SchedulePeriod, 3> kSchedulePeriods{
    {{"hourly", &Schedule::hourly, 1, 0},
     {"daily", &Schedule::daily, 24, 0},
     {"weekly", &Schedule::weekly, 168, 72}}};

}  // namespace etcfs::meta
