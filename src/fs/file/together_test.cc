// Small files that are read with others: right whatever happens to them meanwhile, and without a
// request of the device each.
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

class Together : public ::testing::TestWithParam<meta::Overwrite> {};

constexpr std::uint32_t kFiles = 20;

struct Small {
  InodeRef inode;
  Model model;
};

std::vector<Small> small_files(World& w, Node& n) {
  std::vector<Small> files(kFiles);
  for (std::uint32_t i = 0; i < kFiles; ++i) {
    files[i].inode = n.create(Ino{Family{1}, i + 1});
    n.closed.insert(files[i].inode->ino);  // so that no copy is left from writing
    const Bytes data = w.random_bytes(1 + w.random(12'000));
    n.write(files[i].inode, 0, data);
    files[i].model.write(0, data);
    if (i % 7 == 6) (void)n.io.sync_all();  // they need not lie side by side
  }
  EXPECT_TRUE(n.io.sync_all());
  return files;
}

std::vector<InodeRef> all_but_first(const std::vector<Small>& files) {
  std::vector<InodeRef> out;
  for (std::size_t i = 1; i < files.size(); ++i) out.push_back(files[i].inode);
  return out;
}

TEST_P(Together, TheOthersAreReadFromMemory) {
  World w(1, GetParam());
  on_node(w, [&](Node& n) {
    const std::vector<Small> files = small_files(w, n);
    EXPECT_GT(n.io.worth_reading_with(*files[0].inode), 1u);
    n.io.read_together(files[0].inode, all_but_first(files));
    EXPECT_EQ(n.io.worth_reading_with(*files[0].inode), 0u);
    n.device.fail_reads(1000);
    for (const Small& f : files) EXPECT_EQ(n.read(f.inode, 0, kMiB), f.model.read(0, kMiB));
    n.device.fail_reads(0);
  });
}

TEST_P(Together, AFailedRequestConcernsNobodyElse) {
  World w(2, GetParam());
  on_node(w, [&](Node& n) {
    const std::vector<Small> files = small_files(w, n);
    n.device.fail_reads(1000);
    n.io.read_together(files[0].inode, all_but_first(files));
    EXPECT_FALSE(n.io.read(files[1].inode, 0, 1));
    n.device.fail_reads(0);
    for (const Small& f : files) EXPECT_EQ(n.read(f.inode, 0, kMiB), f.model.read(0, kMiB));
  });
}

// One fiber changes the files in every way while another reads them together.
TEST_P(Together, WhatChangesMeanwhileIsRead) {
  for (std::uint64_t seed = 1; seed <= 30; ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    World w(seed, GetParam());
    on_node(w, [&](Node& n) {
      std::vector<Small> files = small_files(w, n);
      bool stop = false;
      rt::Group reader(w.runtime, "reader");
      reader.spawn([&] {
        while (!stop) {
          const std::size_t first = w.random(kFiles);
          n.io.read_together(files[first].inode, all_but_first(files));
          rt::sleep_for(Nanos(w.random(1'000'000)));
        }
      });
      for (int i = 0; i < 100; ++i) {
        rt::sleep_for(Nanos(w.random(500'000)));
        Small& f = files[w.random(kFiles)];
        const std::uint64_t at = w.random(14'000);
        if (w.random(4) == 0) {
          ASSERT_TRUE(n.io.truncate(f.inode, at));
          f.model.truncate(at);
        } else {
          const Bytes data = w.random_bytes(1 + w.random(6'000));
          n.write(f.inode, at, data);
          f.model.write(at, data);
        }
        ASSERT_EQ(n.read(f.inode, 0, kMiB), f.model.read(0, kMiB));
        ASSERT_TRUE(n.fsync(f.inode));
        ASSERT_EQ(n.read(f.inode, 0, kMiB), f.model.read(0, kMiB));
      }
      stop = true;
      reader.wait();
    });
  }
}

INSTANTIATE_TEST_SUITE_P(FileIo, Together,
                         ::testing::Values(meta::Overwrite::kInPlace, meta::Overwrite::kRedirect),
                         [](const auto& p) {
                           return p.param == meta::Overwrite::kInPlace ? "InPlace" : "Redirect";
                         });

}  // namespace
}  // namespace etcfs::fs::test
