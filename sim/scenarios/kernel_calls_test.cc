// What a node does for calls that send no request: announced sizes, and room for mapped holes.
#include <algorithm>

#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_network.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

std::vector<std::uint64_t> taught_sizes(Mount& mount) {
  std::vector<std::uint64_t> sizes;
  for (const SimKernelCache::Call& call : mount.kernel().calls())
    if (call.type == SimKernelCache::Call::Type::kTeachSize) sizes.push_back(call.offset);
  return sizes;
}

// Node a appends to a file of one byte, which node b has open.
void with_follower(
    int flags,
    const std::function<void(Cluster&, Mount& b, const std::function<void()>&)>& script) {
  scenario({}, [&](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    Mount& b = cluster.mount("b");
    a.put("log", "x");
    const File follower = b.open("log", flags), writer = a.open("log", O_WRONLY | O_APPEND);
    b.kernel().clear_calls();
    std::uint64_t size = 1;
    script(cluster, b, [&] { ASSERT_EQ(a.write(writer, size++, "x", {.append = true}), 0); });
    a.close(writer);
    b.close(follower);
  });
}

TEST(AnnouncedSize, ReachesAReaderBeforeTheAppendReturns) {
  with_follower(O_RDONLY, [](Cluster&, Mount& b, const std::function<void()>& append) {
    append();
    append();
    EXPECT_EQ(taught_sizes(b), (std::vector<std::uint64_t>{2, 3}));
  });
}

TEST(AnnouncedSize, IsNotForANodeThatOnlyWrites) {
  with_follower(O_WRONLY, [](Cluster&, Mount& b, const std::function<void()>& append) {
    append();
    append();
    EXPECT_EQ(taught_sizes(b), std::vector<std::uint64_t>{});
  });
}

TEST(AnnouncedSize, FollowsABurstThatHasNotWaitedForIt) {
  with_follower(O_RDONLY, [](Cluster&, Mount& b, const std::function<void()>& append) {
    b.kernel().on_call([](const SimKernelCache::Call&) { rt::sleep_for(5ms); });
    const Time begin = rt::now();
    for (int n = 0; n < 1000; ++n) append();
    EXPECT_LT(rt::now() - begin, 300ms);  // waiting each time takes 5 s
    rt::sleep_for(40ms);
    EXPECT_EQ(taught_sizes(b).back(), 1001U);
  });
}

TEST(AnnouncedSize, AnUnreachableReaderDelaysOneAppend) {
  with_follower(O_RDONLY, [](Cluster& cluster, Mount&, const std::function<void()>& append) {
    cluster.network().partition("a", "b", true);
    append();
    rt::sleep_for(5s);
    const Time begin = rt::now();
    append();
    EXPECT_LT(rt::now() - begin, 10ms);
  });
}

TEST(MappedHoles, AWriterOfEitherNodeGetsTheirRoomAtOnce) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(b.mkdir("other"), 0);
    const File filler = b.open("other/filler", O_WRONLY | O_CREAT);
    const File sparse = a.open("sparse", O_RDWR | O_CREAT);
    ASSERT_EQ(a.truncate(sparse, 32 * kMiB), 0);
    EXPECT_EQ(a.fstat(sparse).blocks512, 0U);
    for (std::uint64_t at = 0; at < 32 * kMiB; at += kMiB) a.read(sparse, at, kMiB);
    EXPECT_EQ(a.fstat(sparse).blocks512, 8U);
    const Time begin = rt::now();
    EXPECT_EQ(b.fallocate(filler, 0, 0, 250 * kMiB), 0);
    EXPECT_LT(rt::now() - begin, 1s);
    EXPECT_EQ(a.fstat(sparse).blocks512, 0U);
    a.close(sparse);
    b.close(filler);
  });
}

TEST(MappedHoles, StoresWithoutRoomExceedAQuotaOnlyByTheOverdraft) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    a.control({.operation = meta::ControlOperation::kCreateVolume,
               .parent = kRootIno,
               .name = "v",
               .max_blocks = kMiB / kBlockBytes});
    const File file = a.open("v/f", O_RDWR | O_CREAT);
    ASSERT_EQ(a.truncate(file, 16 * kMiB), 0);
    const auto store = [&](std::uint64_t mebibyte) {
      EXPECT_EQ(a.write(file, mebibyte * kMiB, std::string(kMiB, 'x'), {.writeback = true}), 0);
      return a.fsync(file);
    };
    for (std::uint64_t mebibyte = 0; mebibyte < 9; ++mebibyte) ASSERT_EQ(store(mebibyte), 0);
    EXPECT_EQ(store(9), EDQUOT);
    EXPECT_EQ(a.write(file, 10 * kMiB, "x"), EDQUOT);
    a.close(file);
  });
}

}  // namespace
}  // namespace etcfs::sim
