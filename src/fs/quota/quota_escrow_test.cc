#include "fs/quota/quota_escrow.h"

#include <gtest/gtest.h>

#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

constexpr VolumeId kLimited{77};
constexpr std::int64_t kUnlimited = meta::kMaxLimit;

// Node a's escrow for one volume. The test writes the keys of all other nodes.
struct EscrowBed {
  EscrowBed(Fs& node, Amount limit) : fs(node) {
    fs.world.put(keys.volume(kLimited),
                 meta::encode(meta::Volume{.name = "v", .parent = kRootIno, .limit = limit}));
    fs.lifecycle.spawn([this] { fs.escrow.run(); });
    settle();
  }

  static void settle() { rt::sleep_for(50ms); }
  std::optional<Reason> obtain(std::int64_t blocks) {
    return error_of(fs.escrow.obtain(kLimited, {.blocks = blocks}));
  }
  void charge(std::int64_t blocks) { fs.quota.add_delayed(kLimited, blocks); }

  // An absent key has version 0.
  meta::KeyValue stored(const std::string& key) const {
    const auto reply = fs.world.server.range({.key = key}, {});
    return reply->kvs.empty() ? meta::KeyValue{} : reply->kvs[0];
  }
  meta::Allowance allowance() const { return *meta::decode_allowance(stored(own).value); }
  std::int64_t recalls() const { return stored(keys.recall(kLimited)).version; }
  void receive_recall() {
    fs.world.put(keys.recall(kLimited), "");
    settle();
  }

  void set_epoch(const char* node, Epoch epoch) {
    fs.world.put(fs.keys.epoch(node), meta::encode_epoch(epoch));
  }
  void set_share(const char* node, std::int64_t used, std::int64_t allowed,
                 Epoch epoch = Epoch{1}) {
    fs.world.put(keys.usage(kLimited, node, epoch), meta::encode(Amount{.blocks = used}));
    fs.world.put(keys.allowance(kLimited, node, epoch),
                 meta::encode(meta::Allowance{.ceiling = {.blocks = allowed}}));
  }
  // Node b holds `allowed` blocks, and answers each recall by keeping only those that it uses.
  void start_peer(std::int64_t used, std::int64_t allowed) {
    set_share("b", used, allowed);
    fs.lifecycle.spawn([this, used] {
      while (fs.lifecycle.sleep_for(5ms))
        if (stored(keys.recall(kLimited)).mod_revision > stored(peer).mod_revision)
          set_share("b", used, used);
    });
  }
  void enable_announcements() {
    meta::Super super = fs.world.super;
    super.incompatible_features |= meta::kFeatureMetadataQuota;
    fs.world.put(fs.keys.super(), meta::encode(super));
  }

  Fs& fs;
  const meta::VolumeKeys keys{fs.keys};
  const std::string own = keys.allowance(kLimited, "a", fs.guard.epoch());
  const std::string peer = keys.allowance(kLimited, "b", Epoch{1});
};

void with_limit(Amount limit, const std::function<void(EscrowBed&)>& body) {
  with_fs([&](Fs& fs) {
    EscrowBed bed(fs, limit);
    body(bed);
    fs.lifecycle.close();
    fs.lifecycle.stop();
    fs.lifecycle.join();
  });
}

TEST(QuotaEscrow, ARaiseTakesASixteenthOfTheRestOfEachResource) {
  with_limit({.blocks = 1610, .inodes = 160}, [](EscrowBed& bed) {
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling, (Amount{110, 10, kUnlimited}));
    EXPECT_EQ(bed.obtain(110), std::nullopt);
    EXPECT_EQ(bed.stored(bed.own).version, 1);
    bed.charge(110);
    EXPECT_EQ(bed.obtain(60), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling, (Amount{170 + 90, 10, kUnlimited}));
    EXPECT_EQ(bed.recalls(), 0);
  });
}

TEST(QuotaEscrow, AnotherNodeCountsWithTheLargerOfItsUsageAndAllowance) {
  with_limit({.blocks = 1000}, [](EscrowBed& bed) {
    bed.set_share("b", 100, 300);
    bed.set_share("c", 200, 50);
    bed.fs.world.put(bed.keys.folded_usage(kLimited), meta::encode(Amount{.blocks = 170}));
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling.blocks, 10 + 320 / 16);
  });
}

TEST(QuotaEscrow, EndedEpochsCountWithTheirUsageAndAreFoldedFourAtATime) {
  with_limit({.blocks = 220}, [](EscrowBed& bed) {
    for (unsigned epoch = 1; epoch <= 5; ++epoch) bed.set_share("b", 10, 500, Epoch{epoch});
    bed.set_epoch("b", Epoch{6});
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling.blocks, 10 + 160 / 16);
    EXPECT_EQ(bed.stored(bed.keys.folded_usage(kLimited)).value,
              meta::encode(Amount{.blocks = 40}));
    for (unsigned epoch = 1; epoch <= 5; ++epoch) {
      EXPECT_EQ(bed.stored(bed.keys.usage(kLimited, "b", Epoch{epoch})).version, epoch == 5);
      EXPECT_EQ(bed.stored(bed.keys.allowance(kLimited, "b", Epoch{epoch})).version, epoch == 5);
    }
  });
}

TEST(QuotaEscrow, ARaiseStartsAgainIfAnotherNodeHasRaisedSinceItsRead) {
  with_limit({.blocks = 1610}, [](EscrowBed& bed) {
    bed.fs.lifecycle.spawn([&bed, put = bed.fs.kv.txns_sent() + 2] {
      while (bed.fs.kv.txns_sent() < put) rt::sleep_for(10us);
      bed.set_share("b", 0, 1440);
    });
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling.blocks, 10 + 160 / 16);
    EXPECT_EQ(bed.stored(bed.own).version, 1);
  });
}

TEST(QuotaEscrow, ARaiseWithALostReplyIsStoredAgainAndCountsOnce) {
  with_limit({.blocks = 1610}, [](EscrowBed& bed) {
    bed.fs.kv.fail_txn(2, sim::SimFault::kLoseReply);
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling.blocks, 110);
    EXPECT_EQ(bed.stored(bed.own).version, 2);
  });
}

TEST(QuotaEscrow, AfterARecallARaiseTakesOnlyWhatIsLacking) {
  with_limit({.blocks = 100, .inodes = 160}, [](EscrowBed& bed) {
    bed.start_peer(20, 100);
    EXPECT_EQ(bed.obtain(30), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling, (Amount{30, 0, kUnlimited}));
    bed.charge(30);
    rt::sleep_for(200ms);
    EXPECT_EQ(bed.obtain(2), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling, (Amount{32 + 48 / 16, 0, kUnlimited}));
    EXPECT_EQ(bed.recalls(), 1);
  });
}

TEST(QuotaEscrow, ARefusalTakesTwoRecallsAndLeavesTheLastBlockAvailable) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    bed.start_peer(20, 100);
    EXPECT_EQ(bed.obtain(81), Reason::kQuota);
    EXPECT_EQ(bed.recalls(), 2);
    // Without the feature, node b may have freed blocks and told nobody.
    EXPECT_EQ(bed.obtain(81), Reason::kQuota);
    EXPECT_EQ(bed.recalls(), 4);
    EXPECT_EQ(bed.obtain(80), std::nullopt);
    EXPECT_EQ(bed.allowance().ceiling.blocks, 80);
  });
}

TEST(QuotaEscrow, ARefusalIsRepeatedWithoutARecallUntilANodeAnnouncesRoom) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    const auto announce = [&bed](meta::Resource part) {
      meta::Allowance allowance{.ceiling = {.blocks = 100}};
      allowance.loosened.*part = bed.fs.world.server.revision().v;
      bed.fs.world.put(bed.peer, meta::encode(allowance));
    };
    bed.enable_announcements();
    bed.start_peer(20, 100);
    EXPECT_EQ(bed.obtain(81), Reason::kQuota);
    announce(&Amount::inodes);
    EXPECT_EQ(bed.obtain(1), Reason::kQuota);
    EXPECT_EQ(bed.recalls(), 2);
    announce(&Amount::blocks);
    EXPECT_EQ(bed.obtain(1), std::nullopt);
    EXPECT_EQ(bed.recalls(), 3);
  });
}

TEST(QuotaEscrow, AnAnswerToARecallKeepsWhatIsCharged) {
  with_limit({.blocks = 1610, .inodes = 160}, [](EscrowBed& bed) {
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    bed.charge(7);
    bed.receive_recall();
    EXPECT_EQ(bed.allowance().ceiling, (Amount{7, 0, 0}));
    EXPECT_FALSE(bed.fs.quota.fits(kLimited, {.blocks = 1}));
    bed.receive_recall();  // the sender waits for a new revision of the same allowance
    EXPECT_EQ(bed.stored(bed.own).version, 3);
  });
}

TEST(QuotaEscrow, AnAnswerToARecallFollowsTheAppendedChanges) {
  with_limit({.blocks = 1610}, [](EscrowBed& bed) {
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    const std::string usage = bed.keys.usage(kLimited, "a", bed.fs.guard.epoch());
    meta::Step step;
    step.put(usage, meta::encode(Amount{}));
    bed.fs.kv.fail_txn(1, sim::SimFault::kLoseRequest);
    bed.fs.stream.append(std::move(step));
    bed.receive_recall();
    while (bed.stored(bed.own).version == 1) bed.settle();
    EXPECT_EQ(bed.stored(usage).version, 1);
    EXPECT_LT(bed.stored(usage).mod_revision, bed.stored(bed.own).mod_revision);
  });
}

TEST(QuotaEscrow, ANodeWithoutAnAccountAnswersOnlyForALateRaise) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    bed.receive_recall();
    EXPECT_EQ(bed.stored(bed.own).version, 0);
    bed.fs.world.put(bed.own, meta::encode(meta::Allowance{.ceiling = {50, 5, 5}}));
    bed.receive_recall();
    EXPECT_EQ(bed.allowance().ceiling, Amount{});
  });
}

TEST(QuotaEscrow, ARecallIsRepeatedUntilASilentEpochEnds) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    bed.set_share("b", 0, 100);
    bool returned = false;
    bed.fs.lifecycle.spawn([&] { returned = bool(bed.fs.escrow.recall(kLimited)); });
    rt::sleep_for(5s);
    EXPECT_EQ(bed.recalls(), 3);
    EXPECT_FALSE(returned);
    bed.set_epoch("b", Epoch{2});
    rt::sleep_for(100ms);
    EXPECT_TRUE(returned);
  });
}

TEST(QuotaEscrow, OnlyTheFirstFreeAfterARecallIsAnnounced) {
  with_limit({.blocks = 1610, .inodes = 160}, [](EscrowBed& bed) {
    EXPECT_EQ(bed.obtain(10), std::nullopt);
    bed.charge(10);
    bed.receive_recall();
    const Amount before = bed.allowance().loosened;
    const Revision answered = bed.stored(bed.own).mod_revision;

    bed.charge(-3);
    bed.fs.escrow.await_announcements(0);
    const meta::Allowance after = bed.allowance();
    EXPECT_EQ(after.ceiling.blocks, 10);
    EXPECT_GE(after.loosened.blocks, answered.v);
    EXPECT_EQ(after.loosened.inodes, before.inodes);

    bed.charge(-3);
    bed.settle();
    EXPECT_EQ(bed.fs.escrow.frees(), 1U);
    EXPECT_EQ(bed.stored(bed.own).version, 3);
  });
}

TEST(QuotaEscrow, ADeletionWaitsASecondForItsAnnouncement) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    bed.fs.kv.set_partitioned(true);
    bed.fs.quota.expect_free(kLimited, kAllResources);
    const Time start = rt::now();
    bed.fs.escrow.await_announcements(1);
    EXPECT_EQ(rt::now(), start);
    bed.fs.escrow.await_announcements(0);
    EXPECT_EQ(rt::now(), start + 1s);
    bed.fs.kv.set_partitioned(false);
  });
}

TEST(QuotaEscrow, MappedOverwritesGetOneCreditAtATimeUpToTwiceTheMetadataLimit) {
  with_limit({.blocks = 100, .metadata = 1000}, [](EscrowBed& bed) {
    QuotaAccount& account = *bed.fs.quota.account(kLimited);
    account.usage.metadata = 100;
    bed.receive_recall();
    EXPECT_EQ(account.mapped_ceiling, 100 + kMappedCredit);
    bed.fs.world.put(bed.keys.usage(kLimited, "b", Epoch{1}), meta::encode(Amount{0, 0, 2500}));
    bed.fs.world.put(bed.keys.folded_usage(kLimited), meta::encode(Amount{0, 0, 300}));
    bed.receive_recall();
    EXPECT_EQ(account.mapped_ceiling, 2 * 1000 - 2800 + kMappedCredit);
  });
}

TEST(QuotaEscrow, NothingFitsIntoARemovedVolume) {
  with_limit({.blocks = 100}, [](EscrowBed& bed) {
    EXPECT_EQ(error_of(bed.fs.escrow.obtain(VolumeId{78}, {.blocks = 1})), Reason::kStale);
    EXPECT_EQ(error_of(bed.fs.escrow.recall(VolumeId{78})), Reason::kStale);
    bed.fs.world.put(bed.keys.job(meta::JobKind::kReclaim, kLimited), "");
    EXPECT_EQ(bed.obtain(1), Reason::kVolumeRemoved);

    EXPECT_TRUE(
        bed.fs.world.server.txn({.success = {meta::DeleteOp{bed.keys.volume(kLimited)}}}).done());
    bed.receive_recall();
    EXPECT_FALSE(bed.fs.quota.accounts().contains(kLimited));
  });
}

TEST(QuotaEscrow, TheUsageHasThisNodesChargeInPlaceOfItsKey) {
  with_limit({.blocks = 1000}, [](EscrowBed& bed) {
    bed.set_share("a", 5, 50, bed.fs.guard.epoch());
    bed.set_share("b", 20, 300);
    bed.fs.world.put(bed.keys.folded_usage(kLimited), meta::encode(Amount{100, 2, 3}));
    bed.charge(7);
    const auto usage = bed.fs.escrow.usage(kLimited, rt::now() + 1s);
    EXPECT_EQ(usage->used, (Amount{127, 2, 3}));
    EXPECT_EQ(usage->limit, (Amount{1000, 0, 0}));

    bed.fs.kv.set_partitioned(true);
    EXPECT_EQ(error_of(bed.fs.escrow.usage(kLimited, rt::now() + 100ms)), Reason::kUnavailable);
  });
}

TEST(QuotaEscrow, ARestartedProcessStoresItsAllowanceAgainAndAnnouncesIt) {
  with_limit({.blocks = 1000}, [](EscrowBed& bed) {
    bed.set_share("a", 5, 50, bed.fs.guard.epoch());
    bed.set_share("b", 20, 300);
    const std::int64_t revision = bed.fs.world.server.revision().v;
    EXPECT_TRUE(bed.fs.escrow.resume());
    EXPECT_TRUE(bed.fs.quota.fits(kLimited, {.blocks = 45}));
    EXPECT_FALSE(bed.fs.quota.fits(kLimited, {.blocks = 46}));
    EXPECT_EQ(bed.stored(bed.own).version, 2);
    EXPECT_EQ(bed.allowance().ceiling, (Amount{50, 0, 0}));
    EXPECT_EQ(bed.allowance().loosened, (Amount{revision, revision, revision}));
  });
}

}  // namespace
}  // namespace etcfs::fs::test
