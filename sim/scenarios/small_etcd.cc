#include "sim/scenarios/small_etcd.h"

#include <fmt/format.h>

#include <cerrno>
#include <deque>

#include "base/log.h"
#include "daemon/node.h"
#include "rt/random.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kImageBlocks = 4096;
constexpr std::int64_t kRemovedPadding = 1000;  // keys, a sixth of the quota
constexpr unsigned kChangesPerRun = 3000;
constexpr Nanos kBusyTime = 40s, kRecoveryTime = 240s;

// The programs of one node, in a volume of their own.
class EtcdFiller {
 public:
  EtcdFiller(Cluster& cluster, const std::string& name)
      : cluster_(cluster),
        node_(cluster.mount(name)),
        name_(name),
        volume_(node_.create_volume(name)) {
    image_ = node_.open(name + "/image", O_RDWR | O_CREAT);
    block_ = node_.open(name + "/block", O_RDWR | O_CREAT);
    cluster_.require(node_.truncate(image_, kImageBlocks * kBlockBytes), "truncate");
    overwrite();
  }
  Mount& node() { return node_; }

  void run(unsigned changes) {
    const std::uint64_t favourite = random_below(6);
    for (const Time end = rt::now() + kBusyTime; changes > 0 && rt::now() < end; --changes)
      change(random_below(2) == 0 ? favourite : random_below(8));
    cluster_.require(node_.fsync(image_), "fsync");
    node_.close(image_);
    node_.close(block_);
  }

  void verify(Mount& reader) {
    const File file = reader.open(name_ + "/image", O_RDONLY);
    for (const auto& [block, byte] : expected_)
      if (reader.read(file, block * kBlockBytes, 1) != std::string(1, byte))
        cluster_.fail(fmt::format("block {} of {}/image is wrong", block, name_));
    reader.close(file);
  }

 private:
  using Operation = meta::ControlOperation;

  bool accepted(int error, const std::string& what) {
    if (error != ENOSPC) cluster_.require(error, what);
    return error == 0;
  }

  void change(std::uint64_t kind) {
    const std::uint64_t block = random_below(kImageBlocks), offset = block * kBlockBytes;
    const char byte = static_cast<char>('a' + random_below(26));
    if (kind <= 1) {
      if (accepted(node_.write(image_, offset, std::string(kBlockBytes, byte)), "write"))
        expected_[block] = byte;
      if (kind == 1) cluster_.require(node_.fsync(image_), "fsync");
    } else if (kind == 2) {
      const int mode = random_below(2) == 0 ? FALLOC_FL_PUNCH_HOLE : FALLOC_FL_ZERO_RANGE;
      if (accepted(node_.fallocate(image_, mode | FALLOC_FL_KEEP_SIZE, offset, kBlockBytes),
                   "fallocate"))
        expected_[block] = 0;
    } else if (kind == 3 || files_.empty()) {
      const std::string path = fmt::format("{}/{:0200}", name_, ++serial_);
      if (accepted(node_.create(path), "create")) files_.push_back(path);
    } else if (kind == 4) {
      const Ino ino = node_.stat(files_[random_below(files_.size())]).ino;
      const std::string value(random_below(12'000), byte);
      accepted(
          node_.call("setxattr", [&] { return node_.fs().setxattr({}, ino, "user.v", value, {}); }),
          "setxattr");
    } else if (kind == 5) {
      overwrite();
    } else if (kind == 6 && random_below(2) == 0) {
      cluster_.require(node_.unlink(files_.front()), "unlink");
      files_.pop_front();
    } else if (random_below(60) == 0) {
      clone();
    } else if (random_below(200) == 0) {
      node_.restart();
    }
  }

  void overwrite() {
    cluster_.require(node_.write(block_, 0, std::string(kBlockBytes, 'o')), "overwrite");
    cluster_.require(node_.fsync(block_), "fsync");
  }

  void clone() {
    const std::string name = fmt::format("{}-{}", name_, ++serial_);
    const meta::ControlReply made = node_.try_control(
        {.operation = Operation::kCreateSnapshot, .name = name, .volume = volume_});
    // Near the quota, a compaction does not wait for a snapshot.
    if (made.error == EBUSY || !accepted(made.error, made.message)) return;
    const meta::ControlReply cloned = node_.try_control({.operation = Operation::kCloneVolume,
                                                         .parent = kRootIno,
                                                         .name = name,
                                                         .snapshot = made.snapshots.at(0).id});
    accepted(cloned.error, cloned.message);
  }

  Cluster& cluster_;
  Mount& node_;
  const std::string name_;
  const VolumeId volume_;
  File image_, block_;
  std::map<std::uint64_t, char> expected_;
  std::deque<std::string> files_;
  unsigned serial_ = 0;
};

std::string describe_contents(Cluster& cluster, Mount& node) {
  std::map<std::string, std::size_t> bytes;  // by the kind of key
  const std::size_t prefix = cluster.keys().all("i").size() - 2;
  for (const meta::KeyValue& stored : cluster.etcd().dump()) {
    const std::size_t from = stored.key.starts_with("padding/") ? 0 : prefix;
    bytes[stored.key.substr(from, stored.key.find('/', from) - from)] +=
        stored.key.size() + stored.value.size();
  }
  const meta::Kv::Status status = cluster.etcd().status();
  std::string text = fmt::format("file {}, in use {}", status.db_bytes, status.db_used_bytes);
  for (const auto& [kind, sum] : bytes) text += fmt::format(", {} {}", kind, sum);
  for (const meta::VolumeInfo& volume : node.control({}).volumes)
    text += fmt::format("; volume {} waits for: {}", volume.id.v, volume.waiting_for);
  return text;
}

// The padding goes in part, because it alone may keep etcd full.
void remove_all_volumes(Cluster& cluster, Mount& node) {
  using Operation = meta::ControlOperation;
  for (const meta::VolumeInfo& volume : node.control({}).volumes)
    node.control(
        {.operation = Operation::kRemoveVolume, .volume = volume.id, .remove_snapshots = true});
  const auto padding = cluster.etcd().range({"padding/", "padding0", kRemovedPadding}, {});
  cluster.etcd().txn({.success = {meta::DeleteOp{"padding/", padding->kvs.back().key}}});
  for (const Time end = rt::now() + kRecoveryTime; node.create("again") != 0; rt::sleep_for(1s))
    if (rt::now() > end)
      cluster.fail("etcd stays full after all files were deleted: " +
                   describe_contents(cluster, node));
}

void fill_etcd(Cluster& cluster, unsigned nodes) {
  std::deque<EtcdFiller> fillers;
  for (unsigned n = 0; n < nodes; ++n) fillers.emplace_back(cluster, fmt::format("n{}", n));
  cluster.etcd().pad_to(0.7 + 0.01 * static_cast<double>(random_below(10)));
  rt::sleep_for(5s);
  const auto faults = static_cast<unsigned>(random_below(2) * random_below(10));
  rt::Group programs(rt::Runtime::current(), "programs");
  for (EtcdFiller& filler : fillers) {
    filler.node().host().set_message_faults(
        {.lose_request = faults, .lose_reply = faults, .late = faults});
    programs.spawn([&filler, nodes] { filler.run(kChangesPerRun / nodes); });
  }
  programs.wait();
  const meta::Kv::Status status = cluster.etcd().status();
  ETCFS_LOG_INFO("the programs have ended", log::field("used_bytes", status.db_used_bytes),
                 log::field("file_bytes", status.db_bytes),
                 log::field("quota_bytes", cluster.options().etcd_quota));
  if (random_below(2) == 0) fillers.front().node().crash();
  Mount& newcomer = cluster.mount("newcomer");
  for (EtcdFiller& filler : fillers) filler.verify(newcomer);
  remove_all_volumes(cluster, newcomer);
}

}  // namespace

ScenarioReport run_small_etcd(std::uint64_t seed, unsigned nodes, bool verbose) {
  rt::Random random(seed);
  if (nodes == 0) nodes = seed % 16 == 0 ? 16 : 1 + static_cast<unsigned>(random.below(4));
  const bool restricted = random.below(2) == 0;
  // A restart waits for late device writes, and must not lose its epoch meanwhile.
  const auto configure = [](daemon::NodeConfig& config) { config.membership.ttl = 15s; };
  const ClusterOptions options{.seed = seed,
                               .device_bytes = 2 * kGiB,
                               .in_place = random.below(3) == 0,
                               .journal = true,
                               .operation_limit = 120s,
                               .verbose = verbose,
                               .configure = configure,
                               .etcd_quota = 8 * kMiB};
  return Cluster::run(options, [&](Cluster& cluster) {
    if (restricted) cluster.etcd().restrict_clients(std::chrono::seconds(3 + random_below(5)));
    fill_etcd(cluster, nodes);
  });
}

}  // namespace etcfs::sim
