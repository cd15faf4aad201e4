#include "sim/volumes/sim_mount.h"

#include <fcntl.h>

#include "fs/filesystem.h"
#include "replica/receiver.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"
#include "volume/replicas.h"

namespace etcfs::sim {
namespace {

// Like a pipe of the kernel, except that it holds any amount.
class SimPipe final : public replica::Pipe {
 public:
  struct Link {
    std::array<std::string, 2> queued;  // for each end
    std::array<bool, 2> closed{};
    std::uint64_t budget = 0;
    rt::Condition changed;
  };
  SimPipe(Link& link, std::size_t end) : link_(link), own_(end), other_(1 - end) {}
  SimPipe(const SimPipe&) = delete;
  ~SimPipe() override {
    link_.closed[own_] = true;
    link_.changed.notify_all();
  }

  Result<bool> write(std::string_view bytes) override {
    if (link_.closed[other_]) return false;
    const std::uint64_t passed = std::min<std::uint64_t>(bytes.size(), link_.budget);
    link_.queued[other_] += bytes.substr(0, passed);
    link_.budget -= passed;
    if (passed < bytes.size()) link_.closed = {true, true};
    link_.changed.notify_all();
    return true;
  }

  Result<std::size_t> read(std::span<char> into) override {
    std::string& queued = link_.queued[own_];
    link_.changed.wait([&] { return queued.size() >= into.size() || link_.closed[other_]; });
    const std::size_t count = queued.copy(into.data(), into.size());
    queued.erase(0, count);
    return count;
  }

 private:
  Link& link_;
  const std::size_t own_, other_;
};

// A descriptor fails for good once its node has died or was fenced.
class SimStagedFile final : public replica::LockedFile {
 public:
  SimStagedFile(Host& host, Ino ino) : host_(host), ino_(ino) {}

  Ino ino() const override { return ino_; }
  Result<std::uint64_t> size() override {
    std::uint64_t bytes = 0;
    ETCFS_CHECK(use([&](fs::Filesystem& fs, fs::Handle) -> Result<void> {
      ETCFS_TRY(const fs::AttrReply reply, fs.getattr(ino_));
      bytes = reply.attr.size;
      return {};
    }));
    return bytes;
  }
  Result<void> write(std::uint64_t offset, std::span<const std::byte> bytes) override {
    return use([&](fs::Filesystem& fs, fs::Handle handle) -> Result<void> {
      for (std::size_t done = 0; done < bytes.size();) {
        const auto part = bytes.subspan(done, std::min<std::size_t>(bytes.size() - done, kMiB));
        ETCFS_TRY(const std::size_t count, fs.write({}, ino_, handle, offset + done, part, {}));
        done += count;
      }
      return {};
    });
  }
  Result<void> truncate(std::uint64_t size) override {
    return use([&](fs::Filesystem& fs, fs::Handle) -> Result<void> {
      ETCFS_CHECK(fs.setattr({}, ino_, {.size = size}));
      return {};
    });
  }
  Result<void> sync() override {
    return use(
        [&](fs::Filesystem& fs, fs::Handle handle) { return fs.fsync(ino_, handle, false); });
  }
  std::string checkpoint() override {
    std::string value;
    (void)use([&](fs::Filesystem& fs, fs::Handle) -> Result<void> {
      value = fs.getxattr(ino_, volume::kCheckpointAttribute).value_or("");
      return {};
    });
    return value;
  }
  Result<void> set_checkpoint(std::string_view value) override {
    return use([&](fs::Filesystem& fs, fs::Handle) {
      return fs.setxattr({}, ino_, volume::kCheckpointAttribute, value, {});
    });
  }
  Result<bool> remove_checkpoint() override {
    bool removed = false;
    ETCFS_CHECK(use([&](fs::Filesystem& fs, fs::Handle) -> Result<void> {
      const Result<void> done = fs.removexattr({}, ino_, volume::kCheckpointAttribute);
      removed = done.has_value();
      return !done && done.error() == Reason::kNoAttribute ? Result<void>() : done;
    }));
    return removed;
  }

 private:
  Result<void> use(const std::function<Result<void>(fs::Filesystem&, fs::Handle)>& body) {
    const Result<void> done = host_.run("stage", [&](fs::Filesystem& fs) -> Result<void> {
      if (host_.epoch() != epoch_) return Reason::kIo;
      ETCFS_TRY(const fs::OpenReply opened, fs.open({}, ino_, O_RDWR));
      const Result<void> result = body(fs, opened.handle);
      ETCFS_CHECK(fs.release(ino_, opened.handle, 0));
      return result;
    });
    if (done) return {};
    return Err(reason_errno(done.error()) == ENOSPC ? Reason::kNoSpace : Reason::kIo,
               "cannot store the changes: " + done.message());
  }

  Host& host_;
  const Ino ino_;
  const Epoch epoch_ = host_.epoch();
};

class SimMount final : public replica::Mount {
 public:
  explicit SimMount(Host& host, RequestHook before_request = {})
      : host_(host), name_(host.name()), before_request_(std::move(before_request)) {}

  const std::string& mountpoint() const override { return name_; }
  std::string description() const override { return name_; }
  std::string path_in_filesystem(const meta::VolumeInfo&) const override { return {}; }
  Result<void> check_shared_locks() override { return {}; }

  meta::ControlReply call(const meta::ControlRequest& request) override {
    if (before_request_ && before_request_(request) == HookResult::kKilled)
      return {ECONNRESET, "the receiver was killed"};
    meta::ControlReply reply;
    const Result<void> done =
        host_.control(*meta::decode_control_request(meta::encode(request)), reply);
    return done ? reply : meta::ControlReply{ECONNRESET, "the daemon has ended"};
  }

  std::optional<std::uint64_t> available_bytes() override {
    std::optional<std::uint64_t> bytes;
    (void)host_.run("statfs", [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_TRY(const fs::StatFs usage, fs.statfs());
      bytes = usage.free_blocks * kBlockBytes;
      return {};
    });
    return bytes;
  }

  Result<std::unique_ptr<replica::LockedFile>> lock_staging_file(VolumeId lineage) override {
    std::unique_ptr<replica::LockedFile> file;
    ETCFS_CHECK(host_.run("stage", [&](fs::Filesystem& fs) -> Result<void> {
      const auto made = fs.mknod({}, kRootIno, name_of(lineage), S_IFREG | 0600, 0);
      if (!made && made.error() != Reason::kExists) return made.failure();
      ETCFS_TRY(const fs::Entry entry, fs.lookup({}, kRootIno, name_of(lineage)));
      file = std::make_unique<SimStagedFile>(host_, entry.ino);
      return {};
    }));
    locked_ = lineage;
    return file;
  }

  void discard_staged(const std::function<bool(VolumeId)>& unwanted) override {
    if (std::uncaught_exceptions() > 0) return;  // a killed process runs no destructor
    if (!locked_ || !unwanted(*locked_)) return;
    (void)host_.run("unstage",
                    [&](fs::Filesystem& fs) { return fs.unlink({}, kRootIno, name_of(*locked_)); });
  }

 private:
  static std::string name_of(VolumeId lineage) {
    return fmt::format("{}{:x}", kStagedPrefix, lineage.v);
  }

  Host& host_;
  const std::string name_;
  const RequestHook before_request_;
  std::optional<VolumeId> locked_;
};

void receive_on(Host& host, SimPipe::Link& link, const ReplicateRun& run) {
  SimPipe pipe(link, 1);
  replica::Channel channel(pipe, "the source");
  const auto locate = [&](const std::string& path) -> Result<replica::Place> {
    return replica::Place{std::make_shared<SimMount>(host, run.before_request), kRootIno, path};
  };
  const Result<replica::Frame> first = channel.read();
  const Result<void> done =
      first ? replica::Receiver(channel, locate).run(*first) : first.failure();
  if (!done) (void)channel.write(replica::FrameKind::kError, done.message());
}

Result<replica::SendReport> send_from(Cluster& cluster, Host& host, SimPipe::Link& link,
                                      const ReplicateRun& run) {
  SimPipe pipe(link, 0);
  replica::Channel channel(pipe, "the destination");
  replica::Site site(std::make_shared<SimMount>(host));
  ETCFS_TRY(const meta::ControlReply listed,
            site.call({.operation = meta::ControlOperation::kListVolumes, .volume = run.source}));
  if (listed.volumes.empty()) return Err(Reason::kNotFound, "there is no such volume");
  ETCFS_CHECK(site.select(listed.volumes[0]));
  // The command has its own connection to etcd, and its own descriptor of the device.
  rt::Group client(rt::Runtime::current(), "etcfsctl");
  SimKv kv(cluster.etcd(), client);
  SimDevice device(cluster.disk(), "etcfsctl");
  const replica::SnapshotSource source(
      device, [&] { return volume::Catalog(kv, cluster.keys(), [] { return Result<void>(); }); });
  return replica::Sender(site, source, channel, [](auto...) {}).run(run.open, run.with_snapshots);
}

}  // namespace

Result<replica::SendReport> run_replication(Cluster& cluster, Host& sender, Host& receiver,
                                            const ReplicateRun& run) {
  SimPipe::Link link{.budget = run.cut_after};
  rt::Group remote(rt::Runtime::current(), "volume receive");
  remote.spawn([&] { receive_on(receiver, link, run); });
  Result<replica::SendReport> report = send_from(cluster, sender, link, run);
  remote.wait();
  return report;
}

}  // namespace etcfs::sim
