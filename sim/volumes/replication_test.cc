// Directed scenarios for replicated copies (models/replication.pml).
#include <fcntl.h>

#include "block/extent_reader.h"
#include "block/little_endian.h"
#include "fs/filesystem.h"
#include "sim/volumes/file_ops.h"
#include "sim/volumes/scene.h"
#include "sim/volumes/sim_mount.h"
#include "volume/changes/writer.h"
#include "volume/replicas.h"
#include "volume/stored_manifest.h"

namespace etcfs::sim {
namespace {

int send_request(Host& host, const meta::ControlRequest& request) {
  meta::ControlReply reply;
  return host.control(request, reply) ? reply.error : kInterrupted;
}

// Sends the requests of a receiver one by one, from the scene's volume to a copy beside it.
class ReplicaLink {
 public:
  using Operation = meta::ControlOperation;

  explicit ReplicaLink(Scene& s) : s_(s) {
    meta::ControlRequest request{
        .operation = Operation::kCreateCopy, .parent = kRootIno, .name = "copy"};
    request.replica = {.link = kLink};
    copy_ = s.query(s.a, request).volumes.at(0).id;
    s.ok(send_request(s.a, stage()));
  }
  ~ReplicaLink() {
    for (const auto& held : s_.query(s_.b, {.operation = Operation::kDescribeReplicas}).snapshots)
      drop(s_.b, held.id);
  }
  ReplicaLink(const ReplicaLink&) = delete;

  // Changes the volume, and writes the stream into a file.
  meta::ControlRequest stage() {
    s_.write(s_.a, s_.volume, 1 + transfers_ % 4, 2);
    const TestSnapshot& taken = s_.snapshot(s_.a, s_.volume);
    staged = *taken.contents;
    meta::ControlRequest request{.operation = Operation::kReceiveSnapshot,
                                 .name = "replica-" + taken.name,
                                 .volume = copy_,
                                 .snapshot = newest()};
    request.replica = {.link = kLink, .id = ++transfers_};
    request.role = {.copy_of = kLink};
    request.newest = request.snapshot;
    run(s_.a, [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_TRY(const std::string stream, stream_of(taken.id, request.changes_bytes));
      (void)fs.unlink({}, kRootIno, "staged");
      ETCFS_TRY(const fs::Created file, fs.create({}, kRootIno, "staged", 0600, O_RDWR));
      request.data_file = file.entry.ino;
      ETCFS_CHECK(
          fs.write({}, file.entry.ino, file.open.handle, 0, std::as_bytes(std::span(stream)), {}));
      std::string checkpoint(8, '\0');
      block::store_le(checkpoint, 0, transfers_);
      ETCFS_CHECK(fs.setxattr({}, file.entry.ino, volume::kCheckpointAttribute, checkpoint, {}));
      ETCFS_CHECK(fs.fsync(file.entry.ino, file.open.handle, false));
      return fs.release(file.entry.ino, file.open.handle, 0);
    });
    base_ = taken.id;
    return request;
  }
  void unstage(Host& host) {
    run(host, [](fs::Filesystem& fs) { return fs.unlink({}, kRootIno, "staged"); });
  }

  int promote(Host& host) {
    return send_request(host, {.operation = Operation::kPromoteCopy, .volume = copy_});
  }
  void drop(Host& host, SnapshotId id) {
    s_.query(
        host,
        {.operation = Operation::kReleaseHold, .snapshot = id, .hold = meta::kReplicationHold});
    s_.query(host, {.operation = Operation::kRemoveSnapshot, .snapshot = id});
  }

  Contents shown(Host& host) {
    Contents contents;
    run(host, [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_TRY(const Ino root, resolve(fs, kRootIno, "copy"));
      return read_files(fs, root, [&](std::size_t file, auto bytes) { contents[file] = bytes; });
    });
    return contents;
  }

  Contents staged;  // the files of the latest stream

 private:
  static constexpr std::uint64_t kLink = 7;

  void run(Host& host, const std::function<Result<void>(fs::Filesystem&)>& body) {
    const Result<void> done = host.run("use the copy", body);
    if (!done) s_.cluster().fail("using the copy: " + done.message());
  }

  SnapshotId newest() {
    const auto all = s_.query(s_.b, {.operation = Operation::kDescribeReplicas}).snapshots;
    return all.empty() ? SnapshotId{} : std::ranges::min(all, {}, &meta::SnapshotInfo::id).id;
  }

  Result<std::unique_ptr<volume::Manifest>> manifest(SnapshotId id) {
    if (id == SnapshotId{}) return std::unique_ptr<volume::Manifest>();
    const volume::Catalog catalog(s_.a.kv(), s_.cluster().keys(), [] { return Result<void>(); });
    ETCFS_TRY(const auto snapshot, catalog.snapshot(id));
    return volume::open_for_scan(catalog, s_.a.device(), id, snapshot.record);
  }

  Result<std::string> stream_of(SnapshotId id, std::uint64_t& changes_bytes) {
    ETCFS_TRY(const auto base, manifest(base_));
    ETCFS_TRY(const auto now, manifest(id));
    std::string stream;
    ETCFS_TRY(const auto written, volume::write_changes(base.get(), *now, [&](auto bytes) {
                stream += bytes;
                return Result<void>();
              }));
    changes_bytes = written.bytes;
    stream.resize(blocks_of(stream.size()) * kBlockBytes);
    for (const auto& [ino, extent] : written.data) {
      block::Buffer buffer = block::Buffer::scratch(extent.blocks * kBlockBytes);
      const auto into = buffer.span().first(extent.blocks * kBlockBytes);
      ETCFS_CHECK(block::ExtentReader(s_.a.device()).read(extent, into));
      stream.append(reinterpret_cast<const char*>(into.data()), into.size());
    }
    return stream;
  }

  Scene& s_;
  VolumeId copy_;
  SnapshotId base_;  // of the scene's volume
  std::uint64_t transfers_ = 0;
};

void play_replica(const std::function<void(Scene&, ReplicaLink&)>& script) {
  play({}, [&](Scene& s) {
    ReplicaLink link(s);
    script(s, link);
    link.unstage(s.b);
  });
}

TEST(Replication, APromotedCopyAdoptsFilesThatShareNoSumBlock) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    s.write(s.a, s.volume, 2, 100);  // these need a sum block each, and the others none
    s.write(s.a, s.volume, 3, 100);
    s.write(s.a, s.volume, 4, 3);
    ReplicaLink link(s);
    link.unstage(s.a);
    s.ok(link.promote(s.b));
    s.settle();
    const bool has_sums = !s.cluster().options().in_place;
    EXPECT_EQ(s.monitor().borrowed_blocks().count(block::BlockSet::kAll), has_sums ? 214U : 213U);
    std::map<std::uint64_t, std::set<std::string>> users;  // by sum block
    for (const meta::KeyValue& stored : s.monitor().list(s.all("i")))
      for (const meta::Inode inode = *meta::decode_inode(stored.value);
           const auto& e : inode.extents)
        if (e.sums.in_block()) users[e.sum_range().block].insert(stored.key);
    EXPECT_EQ(users.size(), has_sums ? 3U : 0U);
    for (const auto& [block, files] : users) EXPECT_EQ(files.size(), 1U);
    link.drop(s.b, s.keys.parse(s.monitor().list(s.all("clone")).at(0).key)->snapshot);
    s.await("the adoption", [&] { return !s.has(s.all("clone")); });
    for (const meta::KeyValue& stored : s.monitor().list(s.all("i")))
      for (const meta::Inode inode = *meta::decode_inode(stored.value);
           const auto& e : inode.extents)
        EXPECT_EQ(e.sums.empty(), !has_sums);
    s.cut_power(1s);
    EXPECT_EQ(link.shown(s.a), link.staged);
  });
}

// Repeats `run` with a pipe that ends later and later, until it succeeds. Returns the failures.
unsigned cut_ever_later(const std::function<int(std::uint64_t)>& run) {
  unsigned failures = 0;
  for (std::uint64_t bytes = 0; run(bytes) != 0 && failures < 200; bytes += 40 + bytes / 3)
    ++failures;
  EXPECT_LT(failures, 200U);
  return failures;
}

TEST(ReplicationProtocol, APipeThatEndsAnywhereLeavesAWholeCopy) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    TestCopy& copy = s.new_copy(s.volume);
    s.ok(s.replicate(s.a, s.b, copy));
    const Contents before = *s.snapshot(s.a, s.volume).contents;
    s.write(s.b, s.volume, 1, 6);
    const Contents after = *s.snapshot(s.a, s.volume).contents;
    const unsigned failures = cut_ever_later([&](std::uint64_t bytes) {
      const int error = s.replicate(s.a, s.b, copy, /*with_snapshots=*/true, bytes);
      Contents shown;
      s.ok(s.read_tree(s.a, copy.name, shown));
      EXPECT_TRUE(shown == after || (error != 0 && shown == before)) << bytes;
      return error;
    });
    EXPECT_GT(failures, 10U);
    for (unsigned file = 0; file < 2; ++file) {  // one run carries both, each from the previous one
      s.snapshot(s.a, s.volume);
      s.write(s.a, s.volume, file, 5);
    }
    s.ok(s.replicate(s.a, s.b, copy, /*with_snapshots=*/true));
    for (const TestSnapshot& snapshot : s.snapshots()) {
      Contents carried;
      s.ok(s.read_tree(s.b, copy.name + "/.snapshots/" + snapshot.name, carried));
      EXPECT_TRUE(carried == *snapshot.contents);
    }
    s.ok(s.promote(s.b, copy));
  });
}

TEST(ReplicationProtocol, AnInterruptedReversalKeepsTheFilesOfTheOldSource) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    TestVolume& source = s.new_volume();
    s.ok(s.create(s.a, source));
    s.write(s.a, source, 0, 3);
    TestCopy& copy = s.new_copy(source);
    s.ok(s.replicate(s.a, s.b, copy));
    s.write(s.a, source, 1, 2);
    s.ok(s.promote(s.b, copy));
    TestVolume& promoted = s.volumes().back();
    s.write(s.b, promoted, 2, 4);
    Contents old_files, new_files, found;
    s.ok(s.read_tree(s.a, source.name, old_files));
    s.ok(s.read_tree(s.a, promoted.name, new_files));
    EXPECT_EQ(s.replicate(s.a, s.b, s.copies().emplace_back(TestCopy{copy.name, &source})), EPROTO);

    ReplicateRun reversal{.source = promoted.id, .open = {source.name, 2, /*reverse=*/true}};
    cut_ever_later([&](std::uint64_t bytes) {
      reversal.cut_after = bytes;
      const bool done = run_replication(s.cluster(), s.b, s.a, reversal).has_value();
      s.ok(s.read_tree(s.b, source.name, found));
      EXPECT_TRUE(found == new_files || (!done && found == old_files)) << bytes;
      return done ? 0 : EPROTO;
    });
    unsigned kept = 0;
    for (const auto& it : s.query(s.a, {.operation = meta::ControlOperation::kListSnapshots,
                                       .volume = source.id,
                                       .live_only = true})
                              .snapshots) {
      if (!it.record.name.starts_with("before-reversal-")) continue;
      s.ok(s.read_tree(s.b, source.name + "/.snapshots/" + it.record.name, found));
      kept += found == old_files;
    }
    EXPECT_EQ(kept, 1U);
    for (std::size_t file = 0; file < new_files.size(); file++)
      source.states[0].files[file] = FileHistory(new_files[file]);
  });
}

// The daemon goes on with the last request of a receiver that was killed.
TEST(ReplicationProtocol, ARunWaitsForTheRequestOfAKilledReceiver) {
  for (const auto last :
       {ReplicaLink::Operation::kReceiveSnapshot, ReplicaLink::Operation::kDemoteVolume})
    play({.device_bytes = 16 * kMiB}, [last](Scene& s) {
      TestVolume& source = s.new_volume();
      s.ok(s.create(s.a, source));
      TestCopy& copy = s.new_copy(source);
      s.ok(s.replicate(s.a, s.b, copy));
      s.ok(s.promote(s.b, copy));
      TestVolume& promoted = s.volumes().back();
      s.write(s.b, promoted, 2, 4);
      const ReplicateRun reversal{.source = promoted.id,
                                  .open = {source.name, 2, /*reverse=*/true}};
      ReplicateRun killed = reversal;
      meta::ControlRequest pending;
      killed.before_request = [&](const auto& request) {
        pending = request;
        return request.operation == last ? HookResult::kKilled : HookResult::kContinues;
      };
      EXPECT_FALSE(run_replication(s.cluster(), s.b, s.a, killed));

      const bool demotes = last == ReplicaLink::Operation::kDemoteVolume;
      const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all(demotes ? "vfam" : "snapname"));
      const auto late = s.begin([&] { return send_request(s.a, pending); });
      barrier.await(s);
      const auto next = s.begin([&] {
        const auto report = run_replication(s.cluster(), s.b, s.b, reversal);
        EXPECT_TRUE(report) << report.message();
        return 0;
      });
      rt::sleep_for(5s);
      barrier.open();
      s.ok(s.join(late));
      s.join(next);
      Contents expected, found;
      s.ok(s.read_tree(s.a, promoted.name, expected));
      s.ok(s.read_tree(s.a, source.name, found));
      EXPECT_EQ(found, expected);
      for (std::size_t file = 0; file < found.size(); file++)
        source.states[0].files[file] = FileHistory(found[file]);
    });
}

TEST(ReplicationProtocol, ARunUsesTheCopyThatAKilledReceiverHasJustCreated) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    const TestCopy& copy = s.new_copy(s.volume);
    ReplicateRun run{.source = s.volume.id, .open = {copy.name, 2}};
    run.before_request = [&s](meta::ControlRequest request) {
      if (request.operation == ReplicaLink::Operation::kCreateCopy) {
        request.replica->link += 2;
        s.ok(send_request(s.a, request));
      }
      return HookResult::kContinues;
    };
    EXPECT_TRUE(run_replication(s.cluster(), s.a, s.b, run));
    Contents expected, found;
    s.ok(s.read_tree(s.a, s.volume.name, expected));
    s.ok(s.read_tree(s.a, copy.name, found));
    EXPECT_EQ(found, expected);
  });
}

TEST(ReplicationProtocol, OnlyUnchangedFilesOutlastTheirSnapshot) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    s.write(s.a, s.volume, 1, 2);
    TestCopy& copy = s.new_copy(s.volume);
    s.ok(s.replicate(s.a, s.a, copy));
    std::array<std::pair<Ino, fs::Handle>, 2> files;
    EXPECT_TRUE(s.b.run("open", [&](fs::Filesystem& fs) -> Result<void> {
      for (std::size_t n = 0; n < files.size(); n++) {
        ETCFS_TRY(const Ino ino,
                  resolve(fs, kRootIno, copy.name + "/" + std::string(kFileNames[n])));
        ETCFS_TRY(const fs::OpenReply opened, fs.open({}, ino, O_RDONLY));
        files[n] = {ino, opened.handle};
      }
      return {};
    }));
    for (int run = 0; run < 5; run++) {
      s.write(s.a, s.volume, 1, 2);
      s.ok(s.replicate(s.a, s.a, copy));
    }
    s.settle();
    EXPECT_TRUE(s.b.run("read", [&](fs::Filesystem& fs) -> Result<void> {
      EXPECT_TRUE(fs.read(files[0].first, files[0].second, 0, kBlockBytes, false));
      const auto changed = fs.read(files[1].first, files[1].second, 0, kBlockBytes, false);
      EXPECT_TRUE(!changed && changed.error() == Reason::kStale);
      for (const auto& [ino, handle] : files) ETCFS_CHECK(fs.release(ino, handle, 0));
      return {};
    }));
  });
}

TEST(ManifestCopies, ARemovalWaitsForARepair) {
  play({.device_bytes = 16 * kMiB}, [](Scene& s) {
    TestSnapshot& taken = s.snapshot(s.b, s.volume);
    const SnapshotId id = taken.id;
    const Barrier keys(s.a, Barrier::kBeforeWrite, s.all("snapmap"));
    const auto repair = s.begin([&] {
      const auto done =
          s.a.run("repair", [id](fs::Filesystem& fs) { return fs.repair_manifest(id); });
      return done ? 0 : reason_errno(done.error());
    });
    keys.await(s);
    s.ok(s.remove(s.b, taken));
    rt::sleep_for(1s);
    EXPECT_EQ(s.monitor().list(s.all("snapmap")).size(), 2U);
    keys.open();
    EXPECT_EQ(s.join(repair), ESTALE);
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapmap")));
  });
}

// Otherwise the write could reach a block that another file has taken.
TEST(BlockRepair, ARemovalWaitsForTheWrite) {
  scenario({.seed = 1, .device_bytes = 16 * kMiB, .in_place = false}, [](Cluster& cluster) {
    Scene s(cluster, 2, {});
    TestSnapshot& taken = s.snapshot(s.b, s.volume);
    meta::ControlRequest request{.operation = meta::ControlOperation::kRepairBlock,
                                 .snapshot = taken.id};
    request.part.bytes = (*taken.contents)[0].substr(0, kBlockBytes);
    EXPECT_TRUE(s.a.run("find the file", [&](fs::Filesystem& fs) -> Result<void> {
      const std::string path = s.volume.name + "/" + std::string(kFileNames[0]);
      ETCFS_TRY(request.part.file, resolve(fs, kRootIno, path));
      return {};
    }));
    s.monitor().under_repair = taken.id;
    s.a.device().set_options({.turn = 2s});
    const auto repair = s.begin([&] { return send_request(s.a, request); });
    rt::sleep_for(500ms);
    s.a.device().set_options({});
    s.ok(s.remove(s.b, taken));
    rt::sleep_for(1s);
    EXPECT_TRUE(s.has(s.all("snapmap")) && s.has(s.all("pin")));
    EXPECT_EQ(s.join(repair), ESTALE);
    s.settle();
    EXPECT_FALSE(s.has(s.all("pin")));
    s.finish();
  });
}

TEST(Replication, ANodeThatHasNotHeardOfASwitchShowsIt) {
  play_replica([](Scene& s, ReplicaLink& link) {
    const Contents before = link.staged;
    const meta::ControlRequest request = link.stage();
    const Barrier last_write(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    const auto transfer = s.begin([&] { return send_request(s.a, request); });
    last_write.await(s);
    rt::sleep_for(100ms);
    EXPECT_EQ(link.shown(s.b), before);
    const Barrier news(s.b, Barrier::kAfterRead, s.all("job"));
    last_write.open();
    s.ok(s.join(transfer));
    news.await(s);
    EXPECT_EQ(link.shown(s.b), link.staged);
    news.open();
    s.settle();
    EXPECT_EQ(link.shown(s.b), link.staged);
    s.ok(send_request(s.a, link.stage()));
    EXPECT_EQ(link.shown(s.b), link.staged);
  });
}

TEST(Replication, ACrashAtEachStepLeavesTheOldOrTheNewFiles) {
  for (const char* kind : {"job", "snapmap", "pin", "snapname"})
    play_replica([kind](Scene& s, ReplicaLink& link) {
      const Contents before = link.staged;
      const meta::ControlRequest request = link.stage();
      EXPECT_EQ(s.interrupt(s.a, s.all(kind), [&] { return send_request(s.a, request); }),
                kInterrupted);
      s.settle();
      if (link.shown(s.b) == before) s.ok(send_request(s.b, request));
      EXPECT_EQ(link.shown(s.a), link.staged) << kind;
    });
}

TEST(Replication, TheBaseAndTheStreamAreDeletedDuringTheSwitch) {
  play_replica([](Scene& s, ReplicaLink& link) {
    const meta::ControlRequest request = link.stage();
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("pin"));
    const auto transfer = s.begin([&] { return send_request(s.a, request); });
    barrier.await(s);
    link.drop(s.b, request.snapshot);
    link.unstage(s.b);
    s.write(s.b, s.volumes().front(), 0, 16);
    rt::sleep_for(1s);
    barrier.open();
    s.ok(s.join(transfer));
    s.settle();
    s.reuse_free_blocks(s.b);
    EXPECT_EQ(link.shown(s.b), link.staged);
    const meta::ControlRequest next = link.stage();
    s.ok(send_request(s.b, next));
  });
}

TEST(Replication, AnAbortedSwitchDoesNotReportItsFreedStreamAsDamaged) {
  play_replica([](Scene& s, ReplicaLink& link) {
    const meta::ControlRequest request = link.stage();
    const Barrier barrier(s.a, Barrier::kAfterRead, s.all("snapmap"));
    const auto transfer = s.begin([&] { return send_request(s.a, request); });
    barrier.await(s);
    s.abort_creation();
    link.unstage(s.b);
    s.reuse_free_blocks(s.b);
    barrier.open();
    EXPECT_EQ(s.join(transfer), EBUSY);
    link.stage();  // play_replica() deletes a staged file
  });
}

TEST(Replication, ARemovedBaseIsRefused) {
  play_replica([](Scene& s, ReplicaLink& link) {
    meta::ControlRequest request = link.stage();
    const Barrier release(s.b, Barrier::kAfterRead, s.all("clone"));
    link.drop(s.b, std::exchange(request.newest, {}));
    EXPECT_EQ(send_request(s.a, request), ENOENT);
    release.open();
  });
}

TEST(Replication, ALateRequestDoesNotTurnTheCopyBack) {
  play_replica([](Scene& s, ReplicaLink& link) {
    meta::ControlRequest request = link.stage();
    s.ok(send_request(s.a, request));
    request.name = "replica-late";
    EXPECT_EQ(send_request(s.b, request), EBUSY);
    request = link.stage();
    --request.replica->id;  // its stream has been replaced
    EXPECT_EQ(send_request(s.b, request), EBUSY);
  });
}

TEST(Replication, APromotionTakesASwitchThatHasBegun) {
  play_replica([](Scene& s, ReplicaLink& link) {
    const meta::ControlRequest request = link.stage();
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    const auto transfer = s.begin([&] { return send_request(s.a, request); });
    barrier.await(s);
    const auto promotion = s.begin([&] { return link.promote(s.b); });
    rt::sleep_for(1s);
    barrier.open();
    s.ok(s.join(transfer));
    s.ok(s.join(promotion));
    EXPECT_EQ(link.shown(s.a), link.staged);
  });
}

TEST(Replication, NoSwitchFollowsTheStartOfAPromotion) {
  play_replica([](Scene& s, ReplicaLink& link) {
    const Contents before = link.staged;
    const meta::ControlRequest request = link.stage();
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("clone"));
    const auto promotion = s.begin([&] { return link.promote(s.b); });
    barrier.await(s);
    EXPECT_EQ(send_request(s.a, request), EBUSY);
    barrier.open();
    s.ok(s.join(promotion));
    EXPECT_EQ(send_request(s.a, request), EBUSY);
    EXPECT_EQ(link.shown(s.a), before);
  });
}

}  // namespace
}  // namespace etcfs::sim
