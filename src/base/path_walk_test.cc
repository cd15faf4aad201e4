#include "base/path_walk.h"

#include <gtest/gtest.h>

#include <map>

namespace etcfs {
namespace {

constexpr Ino kFirst{101}, kSecond{102}, kThird{103};

std::string path_in(const std::map<Ino, NameLink>& links, Ino ino, Ino root = kRootIno) {
  const auto link_of = [&](Ino at) {
    return links.contains(at) ? std::optional(links.at(at)) : std::nullopt;
  };
  return walk_to_root(ino, link_of, root).text();
}

TEST(PathWalk, EndsAtTheRootThatItIsGiven) {
  const std::map<Ino, NameLink> links{{kFirst, {kRootIno, "a"}}, {kSecond, {kFirst, "b"}}};
  EXPECT_EQ(path_in(links, kRootIno), "/");
  EXPECT_EQ(path_in(links, kSecond), "/a/b");
  EXPECT_EQ(path_in(links, kSecond, kFirst), "/b");
}

TEST(PathWalk, KeepsTheKnownPartBelowAGapOrACycle) {
  EXPECT_EQ(path_in({{kSecond, {kFirst, "b"}}}, kSecond), "<inode 101>/b");
  EXPECT_EQ(path_in({{kThird, {kSecond, "c"}}, {kSecond, {kFirst, "b"}}, {kFirst, {kSecond, "a"}}},
                    kThird),
            "<inode 102>/a/b/c");
}

TEST(PathWalk, APathBelowTheRootHasOneSlash) {
  EXPECT_EQ(path_below("/", "/a"), "/a");
  EXPECT_EQ(path_below("/", ""), "/");
  EXPECT_EQ(path_below("/a", "/b/c"), "/a/b/c");
}

TEST(PathWalk, AFailureOfTheSourceIsNoGap) {
  const auto failing = [](Ino) -> Result<std::optional<NameLink>> { return Reason::kTimeout; };
  EXPECT_EQ(try_walk_to_root(kFirst, failing).error(), Reason::kTimeout);
}

}  // namespace
}  // namespace etcfs
