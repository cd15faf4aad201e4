// A node dies while it overwrites a published file in place, and the write arrives seconds later.
// Whoever takes the file over must not see it change under its feet: by the grace, or because an
// agent has cut the dead off. The same scene without either shows that it would.
#include <gtest/gtest.h>

#include "sim/advisory_bed.h"
#include "sim/fakes/sim_fence_agent.h"

namespace etcfs::sim {
namespace {

using advisory::Bed;
using advisory::Machine;

constexpr std::size_t kBytes = 64 * kBlockBytes;
constexpr Nanos kLate = 8s, kGrace = kLate + 400ms;

enum class Guard { kNone, kGrace, kAgent };

void write(Machine& m, char what) {
  const std::vector<std::byte> data(kBytes, static_cast<std::byte>(what));
  EXPECT_TRUE(m.fs().write({}, m.file, m.handle, 0, data, {}));
  EXPECT_TRUE(m.fs().fsync(m.file, m.handle, false));
}

std::vector<SimDisk::Block> content(Bed& bed, Ino file) {
  const auto found = bed.etcd.range({bed.keys.inode(file), {}}, {});
  const auto inode = meta::decode_inode(found->kvs.at(0).value);
  std::vector<SimDisk::Block> out;
  for (const meta::Extent& e : inode->extents)
    for (std::uint64_t b = 0; b < e.blocks; ++b) out.push_back(bed.disk.peek(e.device_block + b));
  return out;
}

struct Seen {
  bool changed = false;  // after it had been taken over
  Nanos took{};
};

Seen take_over(std::uint64_t seed, Guard guard) {
  Seen seen;
  advisory::run(seed, [&](Bed& bed) {
    const auto super = bed.etcd.range({bed.keys.super(), {}}, {});
    meta::Super in_place = *meta::decode_super(super->kvs.at(0).value);
    in_place.overwrite = meta::Overwrite::kInPlace;
    meta::Txn txn;
    txn.success.push_back(meta::PutOp{bed.keys.super(), meta::encode(in_place), 0});
    ASSERT_TRUE(bed.etcd.txn(txn).done());
    Machine* dead = nullptr;
    SimFenceAgent agent([&](const cluster::FenceTarget&) { dead->device().cut_off(); });
    const auto adjust = [&](daemon::NodeConfig& config) {
      config.locks.in_place_grace = guard == Guard::kNone    ? Nanos{}
                                    : guard == Guard::kGrace ? kGrace
                                                             : 1000s;
      if (guard != Guard::kAgent) return;
      config.fence_agent = &agent;
      config.membership.fence_agent = "simulated";
    };
    Machine& a = bed.boot("a", {}, adjust);
    Machine& b = bed.boot("b", {}, adjust);
    dead = &a;
    bed.in(a, [&] { write(a, 'o'); });
    a.device().set_options({.late_writes = 10'000, .late_max = kLate});
    a.spawn([&] { write(a, 'n'); });
    while (a.device().requests_in_flight() == 0) rt::sleep_for(20us);
    const Time died = rt::now();
    a.crash();
    std::vector<SimDisk::Block> first;
    bed.in(b, [&] {
      EXPECT_TRUE(b.fs().read(b.file, b.handle, 0, kBytes, false));
      first = content(bed, b.file);
    });
    seen.took = rt::now() - died;
    rt::sleep_for(2 * kLate);
    seen.changed = first != content(bed, b.file);
    b.crash();
  });
  return seen;
}

TEST(LateWrite, NeverArrivesInAFileThatWasTakenOver) {
  int changed = 0;
  for (std::uint64_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    const Seen graced = take_over(seed, Guard::kGrace), fenced = take_over(seed, Guard::kAgent);
    EXPECT_FALSE(graced.changed);
    EXPECT_GT(graced.took, 2s + kGrace);
    EXPECT_LT(graced.took, 5s + kGrace);
    EXPECT_FALSE(fenced.changed);
    EXPECT_LT(fenced.took, 5s);  // no grace is added
    changed += take_over(seed, Guard::kNone).changed;
  }
  EXPECT_GT(changed, 5);  // the scene is what it says
}

}  // namespace
}  // namespace etcfs::sim
