#include <gtest/gtest.h>
#include <linux/capability.h>

#include "fs/bodies/listing_position.h"
#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

TEST(ListingPosition, IsExactForOrdinaryDirectories) {
  for (const std::uint64_t end : {16U, 17U, 1023U, 1024U, 1000003U, (1U << 28) - 1})
    for (const std::uint64_t cookie : {std::uint64_t{1}, end - 1}) {
      const ListingPosition position{cookie, end};
      EXPECT_EQ(ListingPosition::decode(position.encode()), position);
      EXPECT_LE(position.encode(), std::uint64_t(end < 1024 ? INT32_MAX : INT64_MAX));
    }
}

TEST(ListingPosition, RoundsALargeLimitUpOnce) {
  for (unsigned width = 29; width <= 48; ++width)
    for (const std::uint64_t end : {(1ULL << (width - 1)) + 1, (1ULL << width) - 1}) {
      const ListingPosition first = ListingPosition::decode(ListingPosition{end - 1, end}.encode());
      EXPECT_EQ(first.cookie, end - 1);
      EXPECT_GE(first.end, end);
      EXPECT_LE(first.end - end, end / 256);
      EXPECT_EQ(ListingPosition::decode(first.encode()), first);
    }
}

TEST(ListingPosition, ABareCookieHasNoLimit) {
  const ListingPosition bare{4711, UINT64_MAX};
  EXPECT_EQ(ListingPosition::decode(4711), bare);
  EXPECT_EQ(bare.encode(), 4711U);
  EXPECT_TRUE(bare.plausible(4712));
  EXPECT_FALSE(bare.plausible(4711));
}

// As for a request from another node: there is no thread, no handle and no reply to this kernel.
TEST(EntryBody, ChecksPlainCredentialsAndCachesNothingInTheKernel) {
  with_fs([](Fs& fs) {
    fs.writer.commit(*fs.lock(kRootIno), [](meta::Inode& rec) { rec.mode |= S_ISVTX; });
    const auto made = fs.runner.run(Access::kChange, [&](Attempt& a) {
      return fs.entry_body.create(a, {5, 6, 027, nullptr}, {kRootIno, "f"},
                                  {.mode = S_IFREG | 0666});
    });
    ASSERT_TRUE(made);
    const meta::Inode stored = fs.stored(made->inode->ino);
    EXPECT_EQ(std::tuple(stored.uid, stored.gid, stored.mode), std::tuple(5U, 6U, S_IFREG | 0640U));
    fs.release(kRootFamily);
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), Inodes{kRootIno});
    EXPECT_EQ(fs.kernel.calls().size(), 1U);

    const auto unlink_with = [&](const Credentials& credentials) {
      return error_of(fs.runner.run(Access::kChange, [&](Attempt& a) {
        return fs.entry_body.unlink(a, {7, 7, 0, &credentials}, {kRootIno, "f"});
      }));
    };
    EXPECT_EQ(unlink_with({}), Reason::kPermission);
    EXPECT_EQ(unlink_with({.capabilities = 1 << CAP_FOWNER}), std::nullopt);
  });
}

TEST(CreateOps, OpensAnExistingFileUnlessExclusive) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    EXPECT_EQ(fs.create_ops.create({}, kRootIno, "f", 0644, O_RDWR)->entry.ino, ino);
    EXPECT_EQ(error_of(fs.create_ops.create({}, kRootIno, "f", 0644, O_EXCL)), Reason::kExists);
    EXPECT_EQ(fs.opens.handles().size(), 1U);
  });
}

TEST(LinkOps, ATemporaryFileCanBeLinkedOnce) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.create_ops.tmpfile({}, kRootIno, 0600, O_RDWR)->entry.ino;
    ASSERT_TRUE(fs.create_ops.link({}, ino, kRootIno, "f"));
    EXPECT_FALSE(fs.stored(fs.keys.orphan(ino)));
    ASSERT_TRUE(fs.link_ops.unlink({}, kRootIno, "f"));
    EXPECT_EQ(error_of(fs.create_ops.link({}, ino, kRootIno, "f")), Reason::kNotFound);
  });
}

TEST(RenameBody, AWhiteoutReplacesTheSourceEntry) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("a")->ino;
    ASSERT_TRUE(
        fs.link_ops.rename({}, {{kRootIno, "a"}, {kRootIno, "b"}, RenameMode::kReplace, true}));
    EXPECT_EQ(fs.usage.entries, 2);
    fs.release(kRootFamily);
    EXPECT_TRUE(S_ISCHR(fs.lookup_ops.lookup({}, kRootIno, "a")->attr.mode));
    EXPECT_EQ(fs.lookup_ops.lookup({}, kRootIno, "b")->ino, ino);
  });
}

TEST(LookupOps, LocksAFreeSubdirectoryButNoUnknownFamily) {
  with_fs([](Fs& fs) {
    const Ino dir = fs.directory("d");
    fs.release(dir.family());
    EXPECT_EQ(fs.lookup_ops.lookup({}, kRootIno, "d")->attr.nlink, 2U);
    EXPECT_EQ(error_of(fs.lookup_ops.lookup_handle(Ino(Family{99}, 0))), Reason::kStale);
    EXPECT_TRUE(fs.locks.usable(Family{99}).none());
  });
}

TEST(ListingOps, ContinuesAfterARemovedEntryAndOmitsNewOnes) {
  with_fs([](Fs& fs) {
    fs.file("a");
    fs.file("b");
    std::vector<std::string> names;
    std::uint64_t offset = 0;
    std::size_t room = 3;
    const DirFiller fill = [&](const DirItem& item) {
      if (names.size() == room) return false;
      names.emplace_back(item.name);
      offset = item.next_offset;
      return true;
    };
    ASSERT_TRUE(fs.listing_ops.readdir(kRootIno, 0, false, fill));
    ASSERT_TRUE(fs.link_ops.unlink({}, kRootIno, "a"));
    fs.file("c");
    room = 9;
    ASSERT_TRUE(fs.listing_ops.readdir(kRootIno, offset, false, fill));
    EXPECT_EQ(names, (std::vector<std::string>{".", "..", "a", "b"}));
  });
}

}  // namespace
}  // namespace etcfs::fs::test
