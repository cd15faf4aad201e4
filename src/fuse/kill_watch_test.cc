#include "fuse/kill_watch.h"

#include <gtest/gtest.h>

#include <set>
#include <string>

namespace etcfs::fuse {
namespace {

using Events = std::vector<std::string>;
constexpr std::uint32_t kAlive = 10, kKilled = 11, kExiting = 12;

struct Call {
  std::uint32_t opcode, pid;
  Nanos arrives, takes;
  std::uint64_t node = 5;
  std::uint32_t write_flags = 0;
};

// Calls are named by their position.
Events serve(const std::vector<Call>& calls) {
  Events events;
  rt::Runtime runtime({.simulated = true});
  rt::Group main(runtime);
  main.spawn([&] {
    KillWatch watch(
        {[](std::int32_t tid) { return tid == kKilled; },
         [](std::int32_t tid) { return tid == kExiting; },
         [&](const auto& h) { events.push_back("EINTR " + std::to_string(h.unique)); }});
    rt::Group handlers(runtime);
    for (std::size_t n = 0; n < calls.size(); ++n)
      handlers.spawn([&, n] {
        const Call& call = calls[n];
        const struct {
          fuse_in_header header;
          fuse_write_in write;
        } request{{.opcode = call.opcode, .unique = n, .nodeid = call.node, .pid = call.pid},
                  {.write_flags = call.write_flags}};
        rt::sleep_for(call.arrives);
        KillWatch::Watched watched(watch, request.header);
        watched.wait_for_abandoned();
        rt::sleep_for(call.takes);
        events.push_back((rt::cancelled() ? "cancelled " : "done ") + std::to_string(n));
      });
    handlers.wait();
  });
  runtime.run();
  return events;
}

TEST(KillWatch, AbandonsOnlyALongWaitOfADyingCaller) {
  EXPECT_EQ(serve({{FUSE_UNLINK, kKilled, 1ms, 400ms},
                   {FUSE_UNLINK, kKilled, 2ms, 5s},
                   {FUSE_UNLINK, kAlive, 3ms, 6s},
                   {FUSE_WRITE, kExiting, 4ms, 7s},
                   {FUSE_WRITE, kKilled, 5ms, 8s, 5, FUSE_WRITE_CACHE}}),
            (Events{"done 0", "EINTR 1", "cancelled 1", "done 2", "done 3", "done 4"}));
}

TEST(KillWatch, ACloseFollowsTheAbandonedLockRequestOfItsFile) {
  EXPECT_EQ(serve({{FUSE_SETLK, kKilled, 1ms, 9s},
                   {FUSE_FLUSH, kExiting, 2s, 1ms},
                   {FUSE_FLUSH, kAlive, 5s, 1ms, 6}}),
            (Events{"EINTR 0", "EINTR 1", "done 2", "done 0", "done 1"}));
}

TEST(KillWatch, ReleaseFollowsAnAbandonedWrite) {
  EXPECT_EQ(serve({{FUSE_WRITE, kKilled, 1ms, 9s}, {FUSE_RELEASE, 0, 2s, 1ms}}),
            (Events{"EINTR 0", "cancelled 0", "done 1"}));
}

}  // namespace
}  // namespace etcfs::fuse
