#include "rt/worker.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <unistd.h>

namespace etcfs::rt {
namespace {

TEST(Worker, OtherFibersRunWhileAJobIsBlocked) {
  Runtime runtime;
  Group group(runtime);
  std::promise<int> host;
  group.spawn([&] {
    const auto blocked = [value = host.get_future().share()] { return value.get(); };
    EXPECT_FALSE(await(Worker().submit(blocked), now() + 1ms));
    group.spawn([&] { host.set_value(7); });
    EXPECT_EQ(offload(blocked), 7);
    runtime.stop();
  });
  runtime.run();
}

TEST(Worker, HasOnlyTheDescriptorsThatItKeeps) {
  const int fd = ::dup(STDERR_FILENO);
  const auto is_open = [fd] { return ::fcntl(fd, F_GETFD) >= 0; };
  EXPECT_FALSE(Worker().submit(is_open).get());
  EXPECT_TRUE(Worker(std::set{fd}).submit(is_open).get());
  EXPECT_TRUE(Worker(kSharedFiles).submit(is_open).get());
  EXPECT_EQ(::close(fd), 0);
}

}  // namespace
}  // namespace etcfs::rt
