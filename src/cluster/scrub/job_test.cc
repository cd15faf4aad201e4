#include "cluster/scrub/job.h"

#include <gtest/gtest.h>

#include "meta/schema/records.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::cluster::scrub {
namespace {

TEST(ScrubJob, TheFactsOfALargeFileLeaveMemoryButCountOnlyFromTheCheckpoint) {
  rt::Runtime runtime({.simulated = true});
  rt::Group group(runtime);
  group.spawn([&] {
    sim::SimKvServer etcd(runtime);
    rt::Group client(runtime);
    sim::SimKv kv(etcd, client);
    const meta::Keys keys("f");
    const meta::Guard guard(keys, "a", Epoch{1});
    ASSERT_TRUE(
        etcd.txn({.success = {meta::PutOp{keys.epoch("a"), meta::encode_epoch(Epoch{1})}}}).done());
    const Options options;
    Job job(kv, keys, guard, options, {});
    const auto replayed = [&job] {
      std::uint64_t count = 0;
      EXPECT_TRUE(
          job.replay([&](const meta::ScrubFact& fact) { count += fact.values[0] == count; }));
      return count;
    };
    for (std::uint64_t n = 0; n < 40'000; ++n) {
      job.note({meta::ScrubFact::kBlocks, {n, 1}});
      ASSERT_TRUE(job.spill_facts());
    }
    EXPECT_EQ(etcd.range(under(meta::scrub_key(keys) + '/'), {})->count, 2);
    EXPECT_EQ(replayed(), 0U);
    ASSERT_TRUE(job.checkpoint(job.pass().stage, "cursor"));
    EXPECT_EQ(replayed(), 40'000U);
    client.wait();
  });
  runtime.run();
}

}  // namespace
}  // namespace etcfs::cluster::scrub
