#include "meta/paged_range.h"

#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>

namespace etcfs::meta {
namespace {

struct Cost {
  std::int64_t requests = 0, visited = 0, largest = 0;
};

std::uint64_t mix(std::uint64_t n) {
  n = (n + 1) * 0x9e3779b97f4a7c15;
  return (n ^ n >> 29) * 0xbf58476d1ce4e5b9;
}

// Answers as etcd does, counts the keys that etcd would visit, and requires each key exactly once.
Cost read_all(std::vector<std::string> keys, std::vector<PagedRange> parts) {
  if (!std::is_sorted(keys.begin(), keys.end())) std::sort(keys.begin(), keys.end());
  keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
  Cost cost;
  auto next = keys.begin();
  for (PagedRange& pages : parts) {
    while (!pages.done()) {
      const RangeOp& op = pages.request();
      EXPECT_LT(op.key, op.end);
      EXPECT_TRUE(std::lower_bound(keys.begin(), keys.end(), op.key) == next);
      RangeReply reply;
      reply.count = std::lower_bound(next, keys.end(), op.end) - next;
      reply.more = reply.count > op.limit;
      reply.kvs.resize(static_cast<std::size_t>(std::min(reply.count, op.limit)));
      for (KeyValue& kv : reply.kvs) kv.key = *next++;
      cost = {cost.requests + 1, cost.visited + reply.count, std::max(cost.largest, reply.count)};
      pages.advance(reply);
    }
  }
  EXPECT_TRUE(next == keys.end());
  return cost;
}

using Name = std::string (*)(int);

Cost read_directory(int names, int page, Name name) {
  std::vector<std::string> keys(static_cast<std::size_t>(names), "d/");
  for (int i = 0; std::string & key : keys) key += name(i++);
  return read_all(std::move(keys), {PagedRange({.key = "d/", .end = "d0", .limit = page})});
}

std::string numbered(int i) { return "f" + std::to_string(10'000'000 + i); }

TEST(PagedRange, SmallRangesTakeNoExtraRequests) {
  EXPECT_EQ(read_directory(0, 100, numbered).requests, 1);
  EXPECT_EQ(read_directory(100, 100, numbered).requests, 1);
  EXPECT_EQ(read_directory(101, 100, numbered).requests, 2);
  EXPECT_EQ(read_directory(500, 100, numbered).requests, 5);
}

// Plain paging visits each key 500 times.
TEST(PagedRange, MillionNamesInOneDirectory) {
  const Cost cost = read_directory(1'000'000, 1000, numbered);
  EXPECT_LE(cost.visited, 2'100'000);
  EXPECT_LE(cost.requests, 1300);
}

TEST(PagedRange, CostIsLinearForManyKindsOfNames) {
  const std::vector<Name> kinds = {
      [](int i) { return fmt::format("file{}.txt", i); },
      [](int i) { return fmt::format("{:016x}", mix(i)); },
      [](int i) { return fmt::format("host-{}.part-{:06}", i % 37, i / 37); },
      [](int i) { return fmt::format("{:x}{:_>200}", mix(i % 20), i); },
      [](int i) { return fmt::format("2026-{:02}-{:02}T{:05}", i % 12, i / 12 % 28, i / 336); },
      [](int i) { return i % 999 == 0 ? fmt::format("{:X}", mix(i)) : numbered(i); },
      [](int i) { return fmt::format("\xe6\x96\x87{:b}", i); },
  };
  for (const Name name : kinds) {
    const Cost cost = read_directory(50'000, 100, name);
    EXPECT_LE(cost.visited, 50'000 * 8) << name(1);  // plain paging: 250 times
    EXPECT_LE(cost.requests, 500 * 4) << name(1);
  }
}

TEST(PagedRange, NoRequestVisitsMuchOfManyFamilies) {
  const Keys keys("t");
  for (const std::uint32_t files : {1, 30, 100, 700}) {
    std::vector<std::string> all = {keys.inode(kRootIno), keys.super()};
    for (std::uint32_t i = 0; i < 30'000; ++i) {
      const Family family{2 + 3 * kFamilyBlock + i / files};
      all.push_back(keys.inode(Ino(family, i % files)));
      all.push_back(keys.dirent(Ino(family, 0), fmt::format("file{}", i % files)));
    }
    const Cost cost = read_all(
        all, PagedRange::of_filesystem(keys, {.limit = 100}, Family{2 + 7 * kFamilyBlock}));
    EXPECT_LE(cost.visited, 60'000 * 4) << files;
    EXPECT_LE(cost.requests, 600 * 3) << files;
    EXPECT_LE(cost.largest, 3000) << files;
  }
}

// Each volume has a block of families, of which it uses the first.
TEST(PagedRange, SmallVolumesShareRequests) {
  const Keys keys("t");
  for (const auto& [volumes, files, requests] :
       {std::tuple{50U, 1U, 130}, {5000U, 1U, 200}, {500U, 100U, 450}}) {
    std::vector<std::string> all = {keys.inode(kRootIno), keys.super()};
    for (std::uint32_t volume = 1; volume <= volumes; ++volume) {
      const Ino root(Family{2 + volume * kFamilyBlock}, 0);
      all.push_back(keys.inode(root));
      all.push_back(keys.dirent(kRootIno, fmt::format("v{}", volume)));
      for (std::uint32_t file = 1; file <= files; ++file) {
        all.push_back(keys.inode(Ino(root.family(), file)));
        all.push_back(keys.dirent(root, fmt::format("f{}", file)));
      }
    }
    const Family counter{2 + (volumes + 1) * kFamilyBlock};
    const Cost cost = read_all(all, PagedRange::of_filesystem(keys, {.limit = 500}, counter));
    EXPECT_LE(cost.requests, requests) << volumes;
    EXPECT_LE(cost.visited, 3 * std::ssize(all)) << volumes;
  }
}

TEST(PagedRange, MalformedKeysAndWrongCountersLoseNothing) {
  const Keys keys("t");
  const std::string bytes("\0\xff/0019afz", 10);
  for (std::uint64_t seed = 0, n = 0; seed < 60; ++seed) {
    std::vector<std::string> all(200, keys.prefix());
    for (std::string& key : all) {
      key += std::string(1, "adixz"[mix(n++) % 5]) + "/";
      key.append(mix(n++) % 12, '0');
      for (std::uint64_t left = mix(n++) % 13; left > 0; --left) key += bytes[mix(n++) % 10];
    }
    const RangeOp op{.limit = static_cast<std::int64_t>(1 + seed % 7)};
    const Cost cost = read_all(all, PagedRange::of_filesystem(keys, op, Family{mix(seed) >> seed}));
    EXPECT_LE(cost.requests, 50'000) << seed;
  }
}

}  // namespace
}  // namespace etcfs::meta
