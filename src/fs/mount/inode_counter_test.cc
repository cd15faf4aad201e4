#include "fs/mount/inode_counter.h"

#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

std::optional<std::uint64_t> poll(InodeCounter& counter, std::uint64_t estimate = 0) {
  counter.refresh(estimate);
  counter.wait();
  return counter.last();
}

TEST(InodeCounter, SlicesCoverEveryInodeOnce) {
  World w(80, meta::Overwrite::kRedirect);
  w.put(w.keys.family_counter(), meta::encode_family_counter(Family{30}));
  on_node(w, [&](Node& n) {
    for (std::uint64_t family = 1; family <= 40; ++family) n.create(Ino{Family{family}, 1});
    for (const std::uint64_t estimate : {0U, 50'000U, 333'333U, 9'000'000U}) {
      InodeCounter counter(n.kv, w.keys, n.stream);
      EXPECT_EQ(poll(counter, estimate), 40U) << estimate;
    }
  });
}

TEST(InodeCounter, ALargerCountIsCachedForLonger) {
  World w(81, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    InodeCounter counter(n.kv, w.keys, n.stream);
    EXPECT_EQ(poll(counter), 0U);
    for (std::uint32_t i = 1; i <= 20'000; ++i) n.create(Ino{Family{1}, i});
    EXPECT_EQ(poll(counter), 0U);
    ASSERT_TRUE(n.stream.sync());
    rt::sleep_for(1s);
    EXPECT_EQ(poll(counter), 20'000U);
    n.create(Ino{Family{2}, 1});
    rt::sleep_for(1500ms);
    EXPECT_EQ(poll(counter), 20'000U);
    rt::sleep_for(500ms);
    EXPECT_EQ(poll(counter), 20'001U);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
