#include "sim/volumes/bed.h"

#include <fcntl.h>

#include <cstring>

#include "base/log.h"
#include "fs/filesystem.h"
#include "sim/checks/space_check.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_fence_agent.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/file_ops.h"

namespace etcfs::sim {
namespace {

using Operation = meta::ControlOperation;
using Status = Result<void>;

constexpr std::uint64_t kArenaBlocks = 16 * kMiB / kBlockBytes;  // as Cluster formats

void set_limit(meta::ControlRequest& request, meta::Amount limit) {
  request.max_blocks = limit.blocks;
  request.max_inodes = limit.inodes;
  request.max_metadata = limit.metadata != 0 ? limit.metadata : meta::kAutomaticLimit;
}

// The margin covers a request that was already failing when the operation began.
int blame_device(int error, const Host& host, Time begun) {
  return error == EIO && host.device_errors_until() > begun - 10ms ? kDeviceError : error;
}

// Preallocates the file `name`, except for the last `hole` of each `period` blocks.
Status preallocate(fs::Filesystem& fs, std::string_view name, std::uint64_t blocks,
                   std::uint64_t period, std::uint64_t hole) {
  ETCFS_TRY(const fs::Created file, fs.create({}, kRootIno, name, 0644, O_RDWR));
  const Ino ino = file.entry.ino;
  ETCFS_CHECK(fs.fallocate({}, ino, file.open.handle, 0, 0, blocks * kBlockBytes));
  for (std::uint64_t end = period; hole > 0 && end <= blocks; end += period)
    ETCFS_CHECK(fs.fallocate({}, ino, file.open.handle, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                             (end - hole) * kBlockBytes, hole * kBlockBytes));
  ETCFS_CHECK(fs.release(ino, file.open.handle, 0));
  return fs.syncfs();
}

}  // namespace

VolumeBed::VolumeBed(Cluster& cluster, const Options& options)
    : cluster_(cluster), monitor_(cluster, options.sample) {
  monitor_.on_epoch = [this](const std::string& node) { epoch_changed(node); };
  if (options.fence_agent)
    agent_ = std::make_unique<SimFenceAgent>([this](const cluster::FenceTarget& target) {
      for (Host& host : hosts_)
        if (host.name() == target.node) host.cut_off_device(target.epoch);
    });
  volumes_.push_back({.created = true});
  for (unsigned n = 0; n < options.hosts; n++)
    hosts_.emplace_back(cluster, "node" + std::to_string(n), agent_.get()).start();
  for (Host& host : hosts_) host.wait_until_up();
  empty_used_blocks_ = monitor_.unavailable_blocks();
  empty_free_blocks_ = free_blocks(host(0));
  if (options.free_per_arena > 0) fill_device(options.free_per_arena);
}

VolumeBed::~VolumeBed() = default;

void VolumeBed::fill_device(std::uint64_t free_per_arena) {
  const std::uint64_t total = cluster_.disk().size_bytes() / kBlockBytes;
  const std::uint64_t blocks = total - enospc_allowance(total) - 8;
  cluster_.require(run(host(0), "fill the device",
                       [&](fs::Filesystem& fs) {
                         return preallocate(fs, "filler", blocks, kArenaBlocks / 2,
                                            free_per_arena / 2);
                       }),
                   "filling the device");
}

std::shared_ptr<Life> VolumeBed::life(const Host& host) {
  std::shared_ptr<Life>& life = lives_[{host.name(), host.epoch()}];
  if (!life) {
    life = std::make_shared<Life>();
    epoch_changed(host.name());
  }
  return life;
}

void VolumeBed::epoch_changed(const std::string& node) {
  const Epoch current = *meta::decode_epoch(monitor_.list(cluster_.keys().epoch(node)).at(0).value);
  for (const auto& [holder, life] : lives_)
    if (holder.first == node && holder.second < current && life->ended == kNever)
      life->ended = ++clock_;
}

int VolumeBed::run(Host& host, const std::string& what, const Body& body) {
  const std::size_t number = ++operations_;
  ETCFS_LOG_INFO("sim: call", log::field("number", number), log::field("node", host.name()),
                 log::field("operation", what));
  const Time begun = rt::now();
  const Status result = host.run(what, body);
  ETCFS_LOG_INFO("sim: return", log::field("number", number),
                 log::field("result", result ? "ok" : reason_name(result.error())));
  if (result) return 0;
  if (result.error() == Reason::kUnknown) return kInterrupted;
  return blame_device(reason_errno(result.error()), host, begun);
}

std::uint64_t VolumeBed::free_blocks(Host& host) {
  fs::StatFs usage;
  const Status result = host.run("statfs", [&](fs::Filesystem& fs) -> Status {
    ETCFS_TRY(usage, fs.statfs());
    return {};
  });
  if (!result) cluster_.fail("statfs failed on " + host.name());
  return usage.free_blocks;
}

void VolumeBed::await(const std::string& what, const std::function<bool()>& condition) {
  for (const Time limit = rt::now() + Host::kHang; !condition(); rt::sleep_for(20ms))
    if (rt::now() > limit)
      cluster_.fail("waited in vain for " + what + "; a remaining key: " + monitor_.leftover_key());
}

void VolumeBed::cut_power(Nanos max_downtime) {
  std::vector<SimHost*> all;
  for (Host& host : hosts_) {
    host.stay_down_for(Nanos(random_below(static_cast<std::uint64_t>(max_downtime.count()) + 1)));
    all.push_back(&host);
  }
  SimHost::cut_power(cluster_.disk(), all);
}

// --- Volumes and snapshots

int VolumeBed::control(Host& host, const std::string& what, meta::ControlRequest& request,
                       meta::ControlReply& reply, const Body& prepare, const Body& conclude) {
  const Time begun = rt::now();
  const int error = run(host, what, [&](fs::Filesystem& fs) -> Status {
    ETCFS_TRY(const fs::OpenReply session, fs.opendir(kRootIno));
    const Status prepared = prepare ? prepare(fs) : Status();
    if (prepared) reply = fs.control(session.handle, request);
    if (conclude) ETCFS_CHECK(conclude(fs));
    ETCFS_CHECK(fs.releasedir(kRootIno, session.handle));
    return reply.error != 0 && host.fenced() ? Reason::kUnknown : prepared;
  });
  if (error != 0 || reply.error == 0) return error;
  last_message_ = reply.message;
  ETCFS_LOG_INFO("sim: refused", log::field("operation", what), log::field("cause", reply.message));
  if (reply.message.empty()) cluster_.fail(what + " failed without a message");
  return blame_device(reply.error, host, begun);
}

TestVolume& VolumeBed::new_volume() {
  return volumes_.emplace_back(TestVolume{.name = "v" + std::to_string(volumes_.size())});
}

TestSnapshot& VolumeBed::new_snapshot(TestVolume& volume) {
  return snapshots_.emplace_back(
      TestSnapshot{.name = "s" + std::to_string(snapshots_.size()), .volume = &volume});
}

int VolumeBed::load(Host& host, TestVolume& volume, meta::ControlRequest& request,
                    const Body& prepare, const Body& conclude) {
  request.parent = kRootIno;
  request.name = volume.name;
  meta::ControlReply reply;
  const int error = control(host, fmt::format("load {} from {:x}", volume.name, request.snapshot.v),
                            request, reply, prepare, conclude);
  volume.created = error == 0;
  volume.doomed = error != 0;
  if (error == 0) volume.id = volume.states[0].id = reply.volumes.at(0).id;
  return error;
}

int VolumeBed::create(Host& host, TestVolume& volume, meta::Amount limit) {
  meta::ControlRequest request{.operation = Operation::kCreateVolume};
  set_limit(request, limit);
  return load(host, volume, request);
}

int VolumeBed::clone(Host& host, TestVolume& volume, TestSnapshot& origin) {
  ETCFS_ASSERT(origin.contents.has_value());
  for (std::size_t file = 0; file < kFileNames.size(); file++)
    volume.states[0].files[file] = FileHistory((*origin.contents)[file]);
  meta::ControlRequest request{.operation = Operation::kCloneVolume, .snapshot = origin.id};
  return load(host, volume, request);
}

int VolumeBed::restore(Host& host, TestVolume& volume) {
  Contents contents;
  for (std::size_t file = 0; file < contents.size(); file++) {
    contents[file] = FileHistory::bytes(++tags_, 1 + rt::Runtime::current().random_below(40));
    volume.states[0].files[file] = FileHistory(contents[file]);
  }
  RestoreFiles files;
  meta::ControlRequest request{.operation = Operation::kRestoreVolume};
  return load(
      host, volume, request, [&](fs::Filesystem& fs) { return files.write(fs, contents, request); },
      [&](fs::Filesystem& fs) { return files.close(fs); });
}

int VolumeBed::resize(Host& host, TestVolume& volume, meta::Amount limit) {
  meta::ControlRequest request{.operation = Operation::kResizeVolume, .volume = volume.id};
  set_limit(request, limit);
  meta::ControlReply reply;
  return control(host, "resize " + volume.name, request, reply);
}

int VolumeBed::limit_owner(Host& host, TestVolume& volume, meta::Owner owner, meta::Amount limit) {
  meta::ControlRequest request{.operation = Operation::kSetOwnerLimit,
                               .volume = volume.id,
                               .max_blocks = limit.blocks,
                               .max_inodes = limit.inodes};
  (owner.kind == meta::Owner::Kind::kUser ? request.uid : request.gid) = owner.id;
  meta::ControlReply reply;
  return control(host, "limit an owner in " + volume.name, request, reply);
}

int VolumeBed::recount_owners(Host& host, TestVolume& volume) {
  meta::ControlRequest request{.operation = Operation::kRecountOwners, .volume = volume.id};
  meta::ControlReply reply;
  return control(host, "recount the owners in " + volume.name, request, reply);
}

int VolumeBed::set_overwrite(Host& host, TestVolume& volume, meta::Overwrite mode) {
  meta::ControlRequest request{
      .operation = Operation::kSetVolume, .volume = volume.id, .overwrite = mode};
  meta::ControlReply reply;
  return control(host, "set the overwrite mode of " + volume.name, request, reply);
}

int VolumeBed::remove(Host& host, TestVolume& volume, Snapshots snapshots) {
  volume.doomed = true;
  for (VolumeState& state : volume.states)
    for (FileHistory& file : state.files) file.begin({.end = UINT64_MAX, .begun = ++clock_});
  meta::ControlRequest request{.operation = Operation::kRemoveVolume,
                               .volume = volume.id,
                               .keep_snapshots = snapshots == Snapshots::kKeep,
                               .remove_snapshots = snapshots == Snapshots::kRemove};
  meta::ControlReply reply;
  return control(host, "remove " + volume.name, request, reply);
}

int VolumeBed::create(Host& host, TestSnapshot& snapshot, bool temporary) {
  meta::ControlRequest request{.operation = Operation::kCreateSnapshot,
                               .name = snapshot.name,
                               .volume = snapshot.volume->id,
                               .temporary = temporary};
  meta::ControlReply reply;
  snapshot.begun = ++clock_;
  const int error =
      control(host, "create " + snapshot.volume->name + "@" + snapshot.name, request, reply);
  snapshot.doomed = error != 0 || temporary;
  if (error != 0) return error;
  snapshot.id = reply.snapshots.at(0).id;
  snapshot.done = ++clock_;
  return 0;
}

int VolumeBed::remove(Host& host, TestSnapshot& snapshot) {
  snapshot.doomed = true;
  meta::ControlRequest request{.operation = Operation::kRemoveSnapshot, .snapshot = snapshot.id};
  meta::ControlReply reply;
  return control(host, "remove " + snapshot.name, request, reply);
}

int VolumeBed::hold(Host& host, VolumeId volume, SnapshotId snapshot, bool place) {
  meta::ControlRequest request{.operation = place ? Operation::kPlaceHold : Operation::kReleaseHold,
                               .volume = volume,
                               .snapshot = snapshot,
                               .hold = kTestHold};
  meta::ControlReply reply;
  const char* const verb = place ? "hold" : "release";
  return control(host, fmt::format("{} {:x}@{:x}", verb, volume.v, snapshot.v), request, reply);
}

int VolumeBed::schedule(Host& host, TestVolume& volume, std::uint32_t hourly) {
  meta::ControlRequest request{
      .operation = Operation::kSetSchedule, .volume = volume.id, .hourly = hourly};
  meta::ControlReply reply;
  return control(host, fmt::format("keep {} of {}", hourly, volume.name), request, reply);
}

int VolumeBed::list_snapshots(Host& host) {
  meta::ControlRequest request{.operation = Operation::kListSnapshots, .with_space = true};
  meta::ControlReply reply;
  return control(host, "list snapshots", request, reply);
}

int VolumeBed::send(Host& host, meta::ControlRequest request) {
  meta::ControlReply reply;
  return control(host, fmt::format("request {}", static_cast<int>(request.operation)), request,
                 reply);
}

meta::ControlReply VolumeBed::query(Host& host, meta::ControlRequest request) {
  meta::ControlReply reply;
  cluster_.require(control(host, "query", request, reply), "a query");
  return reply;
}

// --- Files

int VolumeBed::change(Host& host, TestVolume& volume, const FileChange& change) {
  using Kind = FileChange::Kind;
  ETCFS_ASSERT(!std::exchange(volume.busy[change.file], true));
  FileHistory::Change entry{change.first, change.first + change.sectors, 0, ++clock_};
  if (change.kind == Kind::kWrite) entry.tag = ++tags_;
  if (change.kind == Kind::kPreallocate || change.kind == Kind::kAnnotate) entry.end = 0;
  if (change.kind == Kind::kTruncate || change.kind == Kind::kUnlink) entry.end = UINT64_MAX;
  if (change.kind == Kind::kUnlink) entry.first = 0;
  constexpr std::array kNames{"write", "truncate", "preallocate", "zero",
                              "punch", "unlink",   "annotate"};
  const std::string what =
      fmt::format("{} {}/{} {}+{} tag {}{}", kNames[static_cast<std::size_t>(change.kind)],
                  volume.name, kFileNames[change.file], change.first, change.sectors, entry.tag,
                  change.sync ? " and fsync" : "");
  const Time begun = rt::now();
  Ino root;
  volume.uses_begun++;
  const int error = run(host, what, [&](fs::Filesystem& fs) -> Status {
    ETCFS_TRY(root, find_root(fs, volume));
    FileHistory& history = state_of(volume, root.family(), entry.begun).files[change.file];
    const std::size_t index = history.begin(entry);
    ETCFS_CHECK(apply_change(fs, root, kFileNames[change.file], change, entry.tag));
    history.complete(index, ++clock_, life(host));
    if (change.sync && change.kind != Kind::kUnlink) history.sync(*life(host));
    return {};
  });
  volume.uses_ended++;
  volume.busy[change.file] = false;
  if (error == EROFS && volume.last_rollback != 0 && monitor_.closed_since(root.family(), begun))
    return kRolledBack;
  if (error == ESTALE) return blame_rollback(error, volume, entry.begun);
  if (error != EIO && !(error == 0 && change.sync && change.kind != Kind::kUnlink)) return error;
  // The next call that flushes the file reports a failed writeback, even if a retry has succeeded.
  const Time since = std::exchange(volume.last_report[{host.name(), change.file}], rt::now());
  return blame_device(error, host, since);
}

int VolumeBed::verify(Host& host, TestVolume& volume) {
  const Tick begun = ++clock_;
  const VolumeState* state = nullptr;
  const FileVisitor check = [&](std::size_t file, const std::string& bytes) {
    if (const auto wrong = state->files[file].check(bytes, begun, ++clock_))
      cluster_.fail(
          fmt::format("{}/{} on {}: {}", volume.name, kFileNames[file], host.name(), *wrong));
  };
  volume.uses_begun++;
  const int error = run(host, "read " + volume.name, [&](fs::Filesystem& fs) -> Status {
    ETCFS_TRY(const Ino root, find_root(fs, volume));
    state = &state_of(volume, root.family(), begun);
    return read_files(fs, root, check);
  });
  volume.uses_ended++;
  return blame_rollback(error, volume, begun);
}

int VolumeBed::verify(Host& host, TestSnapshot& snapshot) {
  if (snapshot.volume->name.empty()) return 0;  // no mount shows that of the whole filesystem
  const std::string path = snapshot.volume->name + "/.snapshots/" + snapshot.name;
  const Tick begun = ++clock_;
  std::vector<const VolumeState*> sources;  // one of them must explain all files
  for (const VolumeState& state : snapshot.volume->states)
    if (snapshot.state ? snapshot.state == &state
                       : state.begun < snapshot.done && state.ended > snapshot.begun)
      sources.push_back(&state);
  Contents contents;
  const FileVisitor check = [&](std::size_t file, const std::string& bytes) {
    const std::string where = fmt::format("{}/{} on {}", path, kFileNames[file], host.name());
    std::optional<std::string> wrong;
    std::erase_if(sources, [&](const VolumeState* state) {
      wrong = state->files[file].check(bytes, snapshot.begun, snapshot.done);
      return wrong.has_value();
    });
    // A scenario may replace the history, so only the first read is compared with it.
    if (sources.empty() && !snapshot.contents) cluster_.fail(where + ": " + wrong.value_or(""));
    if (snapshot.contents && (*snapshot.contents)[file] != bytes)
      cluster_.fail(where + " has changed");
    contents[file] = bytes;
  };
  const int error = run(host, "read " + path, [&](fs::Filesystem& fs) -> Status {
    ETCFS_TRY(const Ino volume, find_root(fs, *snapshot.volume));
    ETCFS_TRY(const Ino root, resolve(fs, volume, ".snapshots/" + snapshot.name));
    ETCFS_CHECK(read_files(fs, root, check));
    if (snapshot.contents && *snapshot.contents != contents) cluster_.fail(path + " has changed");
    snapshot.contents = std::move(contents);
    return {};
  });
  return blame_rollback(error, *snapshot.volume, begun);
}

// --- The end

void VolumeBed::finish() {
  for (Host& host : hosts_) {
    host.before_write = host.after_write = {};
    host.after_read = {};
    host.lose_messages(0);
    host.start();
  }
  // A node that has been cut off may still be fenced, and a late transaction may still arrive.
  rt::sleep_for(SimKvOptions{}.late_max + 1s);
  for (Host& host : hosts_) host.wait_until_up();
  const auto expect = [this](int error, bool doomed, const std::string& name) {
    if (!doomed || (error != ENOENT && error != ESTALE)) cluster_.require(error, "reading " + name);
  };
  std::size_t turn = 0;
  // A volume or snapshot whose creation has failed is either absent or complete.
  for (TestVolume& volume : volumes_)
    expect(verify(host(turn++ % hosts()), volume), volume.doomed, volume.name);
  for (TestSnapshot& snapshot : snapshots_)
    expect(verify(host(turn++ % hosts()), snapshot), snapshot.doomed || snapshot.volume->doomed,
           snapshot.name);
  end_replication();
  end_holds_and_schedules();
  remove_everything();
  check_space_returned();
  for (Host& host : hosts_) host.unmount();
}

void VolumeBed::end_holds_and_schedules() {
  for (const meta::KeyValue& stored : monitor_.list(cluster_.keys().all("volume"))) {
    const VolumeId id = meta::VolumeKeys(cluster_.keys()).parse(stored.key)->volume;
    const meta::Volume volume = *meta::decode_volume(stored.value);
    TestVolume subject{.name = volume.name, .id = id};
    const int stopped = volume.schedule.active() ? schedule(host(0), subject, 0) : 0;
    const int released = volume.holds.contains(kTestHold) ? hold(host(0), id, {}, false) : 0;
    for (const int error : {stopped, released})  // the volume may be removed
      if (error != ENOENT) cluster_.require(error, "ending the retention of " + volume.name);
  }
  await("the last round",
        [this] { return monitor_.list(cluster_.keys().all("job/schedule")).empty(); });
  for (const meta::KeyValue& stored : monitor_.list(cluster_.keys().all("snapshot")))
    if (meta::decode_snapshot(stored.value)->holds.contains(kTestHold))
      cluster_.require(
          hold(host(0), {}, meta::VolumeKeys(cluster_.keys()).parse(stored.key)->snapshot, false),
          "releasing a hold");
}

void VolumeBed::remove_everything() {
  const auto must = [this](meta::ControlRequest request) {
    meta::ControlReply reply;
    const int error = control(host(operations_ % hosts()), "clean up", request, reply);
    if (error != 0)
      cluster_.fail(fmt::format("cleaning up failed with {}: {}", error, reply.message));
    return reply;
  };
  for (const meta::SnapshotInfo& it : must({.operation = Operation::kListSnapshots}).snapshots) {
    if (it.temporary) cluster_.fail("the temporary snapshot " + it.record.name + " has stayed");
    if (!it.record.removed) must({.operation = Operation::kRemoveSnapshot, .snapshot = it.id});
  }
  check_clones_alone();
  for (const meta::VolumeInfo& it : must({.operation = Operation::kListVolumes}).volumes)
    if (!it.removing) must({.operation = Operation::kRemoveVolume, .volume = it.id});
  const Body delete_files = [](fs::Filesystem& fs) -> Status {
    const Result<Ino> directory = resolve(fs, kRootIno, "d");
    for (const Ino parent : {kRootIno, directory.value_or(kRootIno)})
      for (const char* name : {"a", "b", "c", "filler"})
        if (const Status gone = fs.unlink({}, parent, name);
            !gone && gone.error() != Reason::kNotFound)
          return gone;
    return {};
  };
  cluster_.require(run(host(0), "delete files", delete_files), "deleting the files");
}

void VolumeBed::check_space_returned() {
  await("all keys to go", [this] { return monitor_.leftover_key().empty(); });
  // The freed/ keys of an arena that a fence has freed may wait a minute for an owner.
  await("the arenas to be empty", [this] {
    return monitor_.unavailable_blocks() == empty_used_blocks_ + monitor_.unmerged_blocks();
  });
  for (Host& host : hosts_)
    await("the free space in df on " + host.name(),
          [&] { return free_blocks(host) + monitor_.unmerged_blocks() == empty_free_blocks_; });
  const std::uint64_t total = cluster_.disk().size_bytes() / kBlockBytes;
  cluster_.require(run(host(operations_ % hosts()), "use all space",
                       [&](fs::Filesystem& fs) {
                         return preallocate(fs, "all", empty_free_blocks_ - enospc_allowance(total),
                                            total, 0);
                       }),
                   "using all space");
}

}  // namespace etcfs::sim
