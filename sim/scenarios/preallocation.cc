#include "sim/scenarios/preallocation.h"

#include <cerrno>
#include <map>

#include "sim/checks/space_check.h"

namespace etcfs::sim {
namespace {

class Preallocation {
 public:
  explicit Preallocation(Cluster& cluster)
      : cluster_(cluster),
        device_blocks_(cluster.options().device_bytes / kBlockBytes),
        free_blocks_(device_blocks_) {}

  // Halves the size of the large files after each ENOSPC, until not even a small file fits.
  void fill(Mount& mount) {
    for (std::uint64_t blocks = 1024 + random_below(3072); blocks > 0;) {
      if (!allocate(mount, 1 + random_below(16), small_)) return;
      if (!allocate(mount, blocks, large_)) blocks /= 2;
    }
  }

  // A write to preallocated blocks must succeed on any node, however full the device is.
  void write_small_file(Mount& writer, Mount& reader) {
    const std::string& name =
        std::next(small_.begin(), static_cast<std::ptrdiff_t>(random_below(small_.size())))->first;
    const File file = writer.open(name, O_WRONLY);
    cluster_.require(writer.write(file, 0, name), "a write to preallocated blocks");
    cluster_.require(writer.fsync(file), "fsync");
    writer.close(file);
    if (!reader.get(name).starts_with(name)) cluster_.fail(name + " has wrong contents");
  }

  void remove_large_files(Mount& mount) {
    for (const auto& [name, blocks] : std::exchange(large_, {})) {
      cluster_.require(mount.unlink(name), "unlink");
      free_blocks_ += blocks;
    }
  }

 private:
  using Files = std::map<std::string, std::uint64_t>;  // sizes in blocks

  // Returns false after a justified ENOSPC.
  bool allocate(Mount& mount, std::uint64_t blocks, Files& files) {
    const std::string name = "file" + std::to_string(created_++);
    const File file = mount.open(name, O_CREAT | O_WRONLY);
    const int error =
        mount.fallocate(file, random_below(2) ? 0 : FALLOC_FL_KEEP_SIZE, 0, blocks * kBlockBytes);
    mount.close(file);
    if (error == ENOSPC && free_blocks_ < blocks + enospc_allowance(device_blocks_)) {
      cluster_.require(mount.unlink(name), "unlink");
      return false;
    }
    const std::string what = "fallocate of " + std::to_string(blocks) + " blocks with " +
                             std::to_string(free_blocks_) + " free";
    cluster_.require(error, what);
    if (blocks > free_blocks_) cluster_.fail(what + " succeeded");
    free_blocks_ -= blocks;
    files[name] = blocks;
    return true;
  }

  Cluster& cluster_;
  const std::uint64_t device_blocks_;
  std::uint64_t free_blocks_;
  Files small_, large_;
  unsigned created_ = 0;
};

}  // namespace

void run_preallocation(Cluster& cluster, unsigned nodes) {
  std::vector<Mount*> mounts(nodes);
  for (unsigned n = 0; n < nodes; n++) mounts[n] = &cluster.mount("node" + std::to_string(n));
  Preallocation workload(cluster);
  for (Mount* mount : mounts) {
    workload.fill(*mount);
    workload.remove_large_files(*mounts[random_below(nodes)]);
    if (random_below(2) == 0) rt::sleep_for(Nanos(random_below(5'000'000'000)));
  }
  workload.fill(*mounts[0]);
  for (Mount* mount : mounts) workload.write_small_file(*mount, *mounts[random_below(nodes)]);
}

}  // namespace etcfs::sim
