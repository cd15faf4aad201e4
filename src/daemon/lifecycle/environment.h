// The environment variables with which tests change the daemon's behaviour.
#pragma once

#include <cstdlib>

#include "base/log.h"

namespace etcfs::daemon {

struct TestVariable {
  const char *name, *effect;
  const char* value() const { return std::getenv(name); }  // null if it is not set
};

inline constexpr TestVariable kDieOneIn{"ETCFS_TEST_DIE_ONE_IN",
                                        "the serving process kills itself at random"};
inline constexpr TestVariable kNoSyncfs{"ETCFS_TEST_NO_SYNCFS",
                                        "the daemon assumes that the kernel sends no SYNCFS"};
inline constexpr TestVariable kScheduleHour{
    "ETCFS_TEST_SCHEDULE_HOUR", "snapshot schedules run fast, and remove snapshots early"};

inline void warn_of_test_variables() {
  for (const TestVariable& variable : {kDieOneIn, kNoSyncfs, kScheduleHour})
    if (const char* value = variable.value())
      ETCFS_LOG_WARN("a variable for tests is set; unset it in production",
                     log::field("name", variable.name), log::field("value", value),
                     log::field("effect", variable.effect));
}

}  // namespace etcfs::daemon
