#include "sim/scenarios/contention.h"

#include <array>
#include <deque>
#include <mutex>

#include "base/log.h"
#include "sim/fakes/sim_device.h"

namespace etcfs::sim {
namespace {

// Every write below kStableBytes repeats the bytes that are there, so readers can verify them.
constexpr std::uint64_t kStableBytes = kMiB, kReadBytes = 512 * kKiB, kTailBytes = 64 * kKiB;
constexpr unsigned kRounds = 8;
constexpr std::array kActivityNames{"read",        "direct-read",  "read-tail", "small-write",
                                    "large-write", "synced-write", "append",    "truncate",
                                    "fallocate",   "mapping",      "stat",      "namespace"};
static_assert(kActivityNames.size() == static_cast<std::size_t>(Activity::kCount));

std::string_view contents(std::uint64_t offset, std::uint64_t size) {
  static const std::string all = [] {
    std::string bytes;
    for (std::uint64_t block = 0; block < kStableBytes / kBlockBytes; block++)
      bytes.append(kBlockBytes, static_cast<char>(1 + block % 251));
    return bytes;
  }();
  return std::string_view(all).substr(offset, size);
}

// Writes the even blocks before the odd ones, which gives each block its own extent.
void create_fragmented_file(Cluster& cluster, Mount& mount) {
  const File file = mount.open("file", O_CREAT | O_WRONLY);
  for (const std::uint64_t first : {0, 1}) {
    for (std::uint64_t at = first * kBlockBytes; at < kStableBytes; at += 2 * kBlockBytes)
      cluster.require(mount.write(file, at, contents(at, kBlockBytes)), "write");
    cluster.require(mount.fsync(file), "fsync");
  }
  mount.close(file);
}

int open_flags(Activity activity) {
  switch (activity) {
    case Activity::kRead:
    case Activity::kReadTail:
    case Activity::kStat:
    case Activity::kNamespace:
      return O_RDONLY;
    case Activity::kDirectRead:
      return O_RDONLY | O_DIRECT;
    case Activity::kAppend:
      return O_WRONLY | O_APPEND;
    default:
      return O_RDWR;
  }
}

class Process {
 public:
  // `pages` stands for the kernel's page locks, which order the buffered I/O of one node.
  Process(Cluster& cluster, Mount& mount, rt::Mutex& pages, Activity activity, std::string name)
      : cluster_(cluster),
        mount_(mount),
        pages_(pages),
        activity_(activity),
        name_(std::move(name)),
        file_(mount.open("file", open_flags(activity))) {
    if (activity == Activity::kMapping) file_.direct = false;
  }

  void run_round() {
    std::unique_lock lock(pages_, std::defer_lock);
    const bool metadata_only = activity_ == Activity::kStat || activity_ == Activity::kNamespace;
    if (!file_.direct && !metadata_only) lock.lock();
    cluster_.require(operate(), "an operation of " + name_);
  }
  void close() { mount_.close(file_); }

 private:
  int operate() {
    switch (activity_) {
      case Activity::kRead:
      case Activity::kDirectRead:
        return verify(random_below(2) * kReadBytes);
      case Activity::kReadTail:
        return verify(kStableBytes - kReadBytes / 2);
      case Activity::kSmallWrite:
        return rewrite(0, 8);
      case Activity::kLargeWrite:
        return rewrite(random_below(kStableBytes), 64 * kKiB);
      case Activity::kSyncedWrite:
        cluster_.require(rewrite(random_below(kStableBytes), 100), "write");
        return mount_.fsync(file_);
      case Activity::kAppend:
        return mount_.write(file_, kStableBytes, "record", {.append = true});
      case Activity::kTruncate:
        return mount_.truncate(file_, kStableBytes + random_below(kTailBytes));
      case Activity::kFallocate:
        return mount_.fallocate(file_,
                                random_below(2) ? 0 : FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                                kStableBytes, 1 + random_below(kTailBytes));
      case Activity::kMapping:
        verify(0);
        return rewrite(0, kBlockBytes, {.writeback = true});
      case Activity::kStat:
        if (mount_.stat("file").size < kStableBytes) cluster_.fail("the file has shrunk");
        return 0;
      default:
        cluster_.require(mount_.link("file", name_), "link");
        cluster_.require(mount_.rename(name_, "directory/" + name_), "rename");
        if (mount_.list("directory").empty()) cluster_.fail("a listing misses " + name_);
        return mount_.unlink("directory/" + name_);
    }
  }

  int verify(std::uint64_t offset) {
    if (!mount_.read(file_, offset, kReadBytes).starts_with(contents(offset, kReadBytes)))
      cluster_.fail(name_ + " read wrong bytes");
    return 0;
  }
  int rewrite(std::uint64_t offset, std::uint64_t size, fs::WriteFlags flags = {}) {
    return mount_.write(file_, offset, contents(offset, size), flags);
  }

  Cluster& cluster_;
  Mount& mount_;
  rt::Mutex& pages_;
  const Activity activity_;
  const std::string name_;
  File file_;
};

}  // namespace

ContentionPlan random_contention_plan(unsigned nodes) {
  ContentionPlan plan(nodes);
  for (auto& activities : plan)
    for (std::uint64_t n = 1 + random_below(3); n > 0; n--)
      activities.push_back(
          static_cast<Activity>(random_below(static_cast<unsigned>(Activity::kCount))));
  return plan;
}

void run_contention(Cluster& cluster, const ContentionPlan& plan, Nanos device_latency) {
  std::vector<Mount*> mounts(plan.size());
  for (std::size_t n = 0; n < plan.size(); n++)
    mounts[n] = &cluster.mount("node" + std::to_string(n));
  create_fragmented_file(cluster, *mounts[0]);
  cluster.require(mounts[0]->mkdir("directory"), "mkdir");

  std::deque<rt::Mutex> pages(plan.size());
  unsigned unfinished = 0, running = 0;
  for (std::size_t n = 0; n < plan.size(); n++) {
    mounts[n]->device().set_options(
        {.latency_min = device_latency / 2, .latency_max = device_latency});
    for (const Activity activity : plan[n]) {
      unfinished++;
      const std::string name =
          kActivityNames.at(static_cast<std::size_t>(activity)) + std::to_string(running++);
      ETCFS_LOG_INFO("starting a process", log::field("node", n), log::field("name", name),
                     log::field("device_latency_us", device_latency / 1us));
      mounts[n]->spawn([&, n, activity, name] {
        Process process(cluster, *mounts[n], pages[n], activity, name);
        for (unsigned round = 1; unfinished > 0; round++) {
          process.run_round();
          if (round == kRounds) unfinished--;
          rt::sleep_for(100us + Nanos(random_below(800'000)));  // the time between two system calls
        }
        process.close();
        running--;
      });
    }
  }
  while (running > 0) rt::sleep_for(10ms);
}

}  // namespace etcfs::sim
