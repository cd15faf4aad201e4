#include "sim/scenarios/damage.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <cerrno>

#include "daemon/node.h"
#include "fs/data/mover.h"
#include "fs/file/extent_map.h"
#include "meta/schema/scrub.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::sim {
namespace {

class DamageWorkload {
 public:
  explicit DamageWorkload(Cluster& cluster)
      : c_(cluster), nodes_{&cluster.mount("a"), &cluster.mount("b")} {
    volume_ = node().create_volume("v");
    for (const char* name : {"v/0", "v/1", "v/2"}) {
      c_.require(node().create(name), "create");
      writable_.emplace_back(name);
      files_[name];
    }
  }

  void run() {
    for (unsigned step = 0; step < kSteps; ++step) {
      const std::uint64_t choice = random_below(20);
      if (choice < 13) change(writable_[random_below(writable_.size())]);
      if (choice == 13) take_snapshot();
      if (choice == 14) crash();
      if (const std::uint64_t block = some_device_block(); choice > 17 && block != 0) {
        allow_reports();
        c_.disk().flip_bit(block, random_below(8 * kBlockBytes));
      }
      verify(node(), some_file().first);
    }
    compare_with_scrubber();
  }

 private:
  static constexpr unsigned kSteps = 40;
  struct Content {
    std::map<std::uint64_t, std::string> blocks;
    fs::Extents extents;
  };

  Mount& node() { return *nodes_[random_below(nodes_.size())]; }
  std::pair<const std::string, Content>& some_file() {
    return *std::next(files_.begin(), static_cast<std::ptrdiff_t>(random_below(files_.size())));
  }
  // Near the start of the file, or on either side of the first boundary between two sum blocks.
  static std::uint64_t some_file_block() {
    return random_below(2) * (meta::kSumSlots - 60) + random_below(80);
  }
  // A data block or a sum block; 0 if the chosen file has none.
  std::uint64_t some_device_block() {
    const fs::Extents& extents = some_file().second.extents;
    if (extents.empty()) return 0;
    const meta::Extent& e = extents[random_below(extents.size())];
    return random_below(4) == 0 ? e.sum_range().block : e.device_block + random_below(e.blocks);
  }
  void allow_reports() {
    c_.errors().allow("damaged file data; restore the file, or run etcfsctl salvage");
    c_.errors().allow("the scrubber found damage");
  }

  fs::Extents stored_extents(Ino ino) {
    fs::Extents all =
        meta::decode_inode(c_.etcd().range({c_.keys().inode(ino)}, {})->kvs.at(0).value)->extents;
    const std::string prefix = c_.keys().extents_of(ino);
    const auto records = c_.etcd().range({prefix, meta::prefix_end(prefix)}, {});
    for (const meta::KeyValue& kv : records->kvs)
      std::ranges::copy(*meta::decode_extents(kv.value), std::back_inserter(all));
    return all;
  }

  void require_fault(const std::string& path, std::uint64_t block, int error) {
    const fs::MapRun run = fs::map_at(files_[path].extents, block, block + 1);
    if (error != EIO || !run.extent ||
        !(c_.disk().is_damaged(run.device_block) ||
          c_.disk().is_damaged(run.extent->sum_range().block)))
      c_.fail(fmt::format("error {} for the intact block {} of {}", error, block, path));
  }

  void arm_write_faults() {
    allow_reports();
    c_.disk().misdirect([this, odds = 1 + random_below(30)](std::uint64_t block) {
      if (block == 0 || random_below(odds) != 0) return block;
      const std::uint64_t other = random_below(2) == 0 ? some_device_block() : 0;
      return other == 0 ? SimDisk::kLost : other;
    });
  }

  void write_blocks(Mount& m, const File& file, Content& content) {
    const std::uint64_t first = some_file_block();
    const std::uint64_t count = 1 + random_below(random_below(2) == 0 ? 4 : 100);
    std::string data;
    for (std::uint64_t b = first; b < first + count; ++b)
      data += content.blocks[b] =
          fmt::format("{:.<{}}", rt::Runtime::current().random(), kBlockBytes);
    c_.require(m.write(file, first * kBlockBytes, data), "a write of whole blocks");
  }

  void change(const std::string& path) {
    Mount& m = node();
    Content& content = files_[path];
    const File file = m.open(path, O_RDWR);
    if (random_below(5) == 0) arm_write_faults();
    const std::uint64_t choice = random_below(10), block = some_file_block();
    if (choice == 0) {
      c_.require(m.truncate(file, block * kBlockBytes), "truncate");
      content.blocks.erase(content.blocks.lower_bound(block), content.blocks.end());
    } else if (choice == 1) {
      const std::string request = fmt::format("{} 0 {}", file.ino.v, 8 * kMiB);
      const int error = m.call(
          "move", [&] { return m.fs().setxattr({}, file.ino, fs::kMoveRequest, request, {}); });
      if (error != EIO && error != ENODATA && error != EBUSY && error != ENOSPC)
        c_.require(error, "move");
    } else if (choice < 5 && content.blocks.contains(block)) {
      if (const int error = m.write(file, block * kBlockBytes + 100, "x"))
        require_fault(path, block, error);
      else
        content.blocks[block][100] = 'x';
    } else {
      write_blocks(m, file, content);
    }
    c_.require(m.fsync(file), "fsync");
    c_.disk().misdirect({});
    content.extents = stored_extents(file.ino);
    m.close(file);
  }

  void take_snapshot() {
    const std::string name = std::to_string(files_.size());
    const meta::ControlReply snapshot = node().control(
        {.operation = meta::ControlOperation::kCreateSnapshot, .name = name, .volume = volume_});
    c_.require(snapshot.error, "snapshot");
    c_.require(node()
                   .control({.operation = meta::ControlOperation::kCloneVolume,
                             .parent = kRootIno,
                             .name = name,
                             .snapshot = snapshot.snapshots.at(0).id})
                   .error,
               "clone");
    for (const int file : {0, 1, 2}) {
      const Content& content = files_[fmt::format("v/{}", file)];
      files_[fmt::format("v/.snapshots/{}/{}", name, file)] = content;
      files_[writable_.emplace_back(fmt::format("{}/{}", name, file))] = content;
    }
  }

  // The node dies during a writeback, which may arrive late.
  void crash() {
    const std::size_t victim = random_below(nodes_.size());
    Mount& m = *nodes_[victim];
    const File file = m.open("scratch", O_CREAT | O_RDWR);
    c_.require(m.write(file, 0, std::string(50 * kBlockBytes, 's'), {.dsync = true}), "write");
    rt::sleep_for(random_below(500) * 1us);
    m.crash();
    nodes_[victim] = &c_.mount(fmt::format("successor-{}", ++crashes_));
  }

  // Returns whether all blocks can be read.
  bool verify(Mount& m, const std::string& path) {
    const File file = m.open(path, O_RDONLY);
    bool whole = true;
    for (const auto& item : files_[path].blocks) {
      std::string bytes;
      const int error = m.call("read", [&]() -> Result<void> {
        ETCFS_TRY(const fs::ReadReply reply,
                  m.fs().read(file.ino, file.handle, item.first * kBlockBytes, kBlockBytes, true));
        for (const auto piece : reply.pieces)
          bytes.append(reinterpret_cast<const char*>(piece.data()), piece.size());
        return {};
      });
      if (error != 0) require_fault(path, item.first, error);
      if (error == 0 && bytes != item.second)
        c_.fail(fmt::format("wrong bytes in block {} of {}", item.first, path));
      whole = whole && error == 0;
    }
    m.close(file);
    return whole;
  }

  void compare_with_scrubber() {
    for (Mount* m : nodes_) c_.require(m->unmount(), "unmount");
    Mount& cold = c_.mount("cold");
    std::set<std::string> damaged, reported;
    for (const auto& [path, content] : files_)
      if (!verify(cold, path)) damaged.insert('/' + path);
    const auto state = [this] {
      return meta::scrub_state_of(*c_.etcd().range({meta::scrub_key(c_.keys())}, {}));
    };
    const std::uint64_t earlier = state().passes;
    meta::ScrubPass pass;
    for (; pass.number <= earlier; rt::sleep_for(100ms)) pass = state().last.value_or(pass);
    for (const meta::ScrubFinding& finding : pass.findings) reported.insert(finding.path);
    if (reported != damaged)
      c_.fail(fmt::format("the scrubber reports {} instead of {}", fmt::join(reported, " "),
                          fmt::join(damaged, " ")));
  }

  Cluster& c_;
  std::vector<Mount*> nodes_;
  unsigned crashes_ = 0;
  VolumeId volume_;
  std::map<std::string, Content> files_;
  std::vector<std::string> writable_;
};

}  // namespace

ScenarioReport run_damage(std::uint64_t seed, bool verbose) {
  const auto configure = [](daemon::NodeConfig& config) {
    config.fs.mover.rate = 0;  // the workload keeps track of the extents
    config.scrub = cluster::scrub::Options{.interval = 1s, .key_rate = 0, .read_data = true};
  };
  return Cluster::run(
      {.seed = seed, .device_bytes = 4 * kGiB, .verbose = verbose, .configure = configure},
      [](Cluster& cluster) { DamageWorkload(cluster).run(); });
}

}  // namespace etcfs::sim
