#include "sim/bench/workloads.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <deque>

#include "daemon/node.h"
#include "rt/random.h"
#include "sim/bench/program.h"
#include "sim/host/sim_host.h"

namespace etcfs::sim {
namespace {

// See docs/architecture/sharing.md for the calibration.
constexpr Nanos kFrameCpu = 30us, kEtcdReplyCpu = 50us, kLoadCpuPerKib = 8us, kEtcdPerKib = 15us;
constexpr Nanos kEtcdRead = 300us, kDeviceTime = 200us;

constexpr unsigned kHotFiles = 50, kScriptFiles = 500, kCopyWrites = 16;
constexpr std::size_t kFileBytes = 1000;
constexpr std::array kStepNames{"churn",   "create", "stat",   "read",    "replace",
                                "session", "touch",  "append", "own-log", "list",
                                "deliver", "job",    "link",   "copy"};
static_assert(kStepNames.size() == static_cast<std::size_t>(BenchStep::kCount));

std::string directory_name(std::uint64_t number) { return fmt::format("top/d{}", number); }

class Steps {
 public:
  Steps(Program& program, const BenchWorkload& workload, std::string name)
      : p_(program), w_(workload), name_(std::move(name)) {}

  void run_script(unsigned n) {
    const Path path{directory_name(0), fmt::format("{}-{}", name_, n % kScriptFiles)};
    if (n < kScriptFiles) return p_.put(path, 0);
    p_.stat(path);
    if (n >= 2 * kScriptFiles) p_.unlink(path);
  }

  void run(unsigned n) {
    const std::string directory = directory_name(random_below(w_.directories));
    const Path own{directory, fmt::format("{}.{}", name_, n)};
    const Path hot{directory, fmt::format("s{}", random_below(kHotFiles))};
    switch (const BenchStep step = w_.mix.at(random_below(w_.mix.size()))) {
      case BenchStep::kStat:
        return p_.stat(hot);
      case BenchStep::kTouch:
        return p_.touch(hot);
      case BenchStep::kRead:
      case BenchStep::kSession:
        return use(hot, /*rewrite=*/step == BenchStep::kSession);
      case BenchStep::kAppend:
        return append({directory, "log"}, 0);
      case BenchStep::kOwnLog:
        return append({directory, name_}, O_CREAT);
      case BenchStep::kList:
        return p_.list(directory);
      case BenchStep::kJob:
        p_.mkdir(own);
        p_.put({directory + "/" + own.name, "out"}, kFileBytes);
        p_.unlink({directory + "/" + own.name, "out"});
        return p_.rmdir(own);
      case BenchStep::kCopy:
        return copy(own);
      default:
        p_.put(own, kFileBytes);
        return follow_put(step, own, hot);
    }
  }

  void close() {
    for (const auto& [path, file] : logs_) p_.close(file);
  }

 private:
  void follow_put(BenchStep step, const Path& own, const Path& hot) {
    if (step == BenchStep::kCreate) return;
    if (step == BenchStep::kReplace) return p_.rename(own, hot);
    if (step == BenchStep::kDeliver) {
      const Path delivered{own.directory + "-new", own.name};
      p_.rename(own, delivered);
      p_.list(delivered.directory);
      return p_.unlink(delivered);
    }
    const Path second{own.directory, own.name + ".link"};
    if (step == BenchStep::kLink) p_.link(own, second);
    p_.stat(own);
    p_.unlink(own);
    if (step == BenchStep::kLink) p_.unlink(second);
  }
  void use(const Path& path, bool rewrite) {
    const File file = p_.open(path, rewrite ? O_RDWR : O_RDONLY);
    if (rewrite) p_.flock(file);
    p_.read(file);
    if (rewrite) p_.write(file, kFileBytes);
    p_.close(file);
  }
  void append(const Path& path, int flags) {
    const auto [log, fresh] = logs_.try_emplace(path.directory + "/" + path.name);
    if (fresh) log->second = p_.open(path, flags | O_WRONLY | O_APPEND);
    p_.write(log->second, 100, /*append=*/true);
  }
  void copy(const Path& path) {
    const File file = p_.open(path, O_CREAT | O_WRONLY | O_APPEND);
    for (unsigned i = 0; i < kCopyWrites; ++i) p_.write(file, kFileBytes, /*append=*/true);
    p_.close(file);
    p_.unlink(path);
  }

  Program& p_;
  const BenchWorkload& w_;
  const std::string name_;
  std::map<std::string, File> logs_;
};

class Sitting {
 public:
  Sitting(Cluster& cluster, const BenchWorkload& workload) : cluster_(cluster), w_(workload) {}
  ~Sitting() { cluster_.network().on_arrival = {}; }
  Sitting(const Sitting&) = delete;

  BenchResult run() {
    for (unsigned n = 0; n < w_.nodes; ++n) add_node(fmt::format("n{:02}", n));
    create_files(*nodes_.front().mount);
    cluster_.network().latency = w_.round_trip / 2;
    cluster_.network().on_arrival = [this](const std::string& host) {
      cpus_.at(host)->use(kFrameCpu);
    };
    rt::sleep_for(2s);
    measuring_ = w_.mix.empty();
    for (Host& node : nodes_)
      for (unsigned n = 0; n < w_.processes; ++n)
        node.mount->spawn(
            [this, &node, pid = ++running_] { work(node, static_cast<std::int32_t>(pid)); });
    if (!w_.mix.empty()) rt::sleep_for(std::max<Nanos>(5s, 100 * w_.commit));
    const Time begin = rt::now();
    const BenchResult before = totals();
    measuring_ = true;
    if (!w_.mix.empty()) rt::sleep_for(std::max<Nanos>({1500ms, 200 * w_.commit, 30 * w_.pause}));
    while (w_.mix.empty() && running_ > 0) rt::sleep_for(1ms);
    const BenchResult result = summarize(before, rt::now() - begin);
    stopping_ = true;
    while (running_ > 0) rt::sleep_for(10ms);
    return result;
  }

 private:
  struct Host {
    Mount* mount;
    std::shared_ptr<Cpu> cpu = std::make_shared<Cpu>();
    unsigned steps = 0;
  };

  void add_node(const std::string& name) {
    Mount& mount = cluster_.add_node(name);
    cpus_[name] = nodes_.emplace_back(Host{&mount}).cpu;
    slow_down(nodes_.back());
    cluster_.require(mount.start(), "start of " + name);
    mount.kernel().set_latency(10us);
    mount.kernel().inodes().on_forget(
        [&mount](Ino ino, std::uint64_t lookups) { mount.fs().forget(ino, lookups); });
  }
  void create_files(Mount& mount) {
    cluster_.require(mount.mkdir("top"), "mkdir");
    for (unsigned d = 0; d < w_.directories; ++d) {
      for (const char* suffix : {"", "-new"})
        cluster_.require(mount.mkdir(directory_name(d) + suffix), "mkdir");
      mount.put(directory_name(d) + "/log", "");
      for (unsigned i = 0; i < kHotFiles; ++i)
        mount.put(fmt::format("{}/s{}", directory_name(d), i), std::string(kFileBytes, 'x'));
    }
  }
  void slow_down(Host& node) const {
    const Nanos one_way = (w_.round_trip + kEtcdRead) / 2;
    node.mount->kv().set_options({.latency_min = one_way * 3 / 4,
                                  .latency_max = one_way * 5 / 4,
                                  .commit_time = w_.commit - 2 * one_way,
                                  .time_per_kib = kEtcdPerKib,
                                  .on_reply = [cpu = node.cpu](std::size_t bytes) {
                                    cpu->use(kEtcdReplyCpu + kLoadCpuPerKib * bytes / kKiB);
                                  }});
    node.mount->device().set_options(
        {.latency_min = kDeviceTime / 2, .latency_max = kDeviceTime * 3 / 2});
  }

  void work(Host& node, std::int32_t pid) {
    Program program(cluster_, *node.mount, *node.cpu, pid);
    Steps steps(program, w_, fmt::format("p{}", pid));
    const bool script = w_.mix.empty();
    const Nanos pause = &node == &nodes_.front() ? w_.first_nodes_pause : w_.pause;
    for (unsigned n = 0; script ? n < 3 * kScriptFiles : !stopping_; ++n) {
      if (script && n >= kScriptFiles) rt::sleep_for(1100us);
      if (!script && pause > Nanos{}) rt::sleep_for(pause / 2 + Nanos(random_below(pause.count())));
      rt::sleep_for(10us);  // a step that needs no request takes time too
      const Time begin = rt::now();
      script ? steps.run_script(n) : steps.run(n);
      if (!measuring_) continue;
      node.steps++;
      durations_.push_back(rt::now() - begin);
    }
    steps.close();
    running_--;
  }

  BenchResult totals() {
    BenchResult sum{.round_trips = static_cast<double>(cluster_.network().requests())};
    for (const Host& node : nodes_) {
      sum.handoffs += static_cast<double>(node.mount->node().locks().counters().releases);
      sum.commits += static_cast<double>(node.mount->node().stream().counters().transactions);
    }
    return sum;
  }
  BenchResult summarize(const BenchResult& before, Nanos time) {
    const BenchResult after = totals();
    if (durations_.empty()) cluster_.fail("no step has ended");
    const auto steps = static_cast<double>(durations_.size());
    double logarithms = 0;
    for (const Host& node : nodes_) logarithms += std::log(std::max(node.steps, 1U));
    std::ranges::sort(durations_);
    return {.per_second = steps / in_seconds(time),
            .node_per_second = std::exp(logarithms / w_.nodes) / in_seconds(time),
            .p99 = durations_.at(durations_.size() * 99 / 100),
            .handoffs = (after.handoffs - before.handoffs) / steps,
            .commits = (after.commits - before.commits) / steps,
            .round_trips = (after.round_trips - before.round_trips) / steps};
  }

  Cluster& cluster_;
  const BenchWorkload& w_;
  std::deque<Host> nodes_;
  std::map<std::string, std::shared_ptr<Cpu>> cpus_;
  std::vector<Nanos> durations_;
  unsigned running_ = 0;
  bool measuring_ = false, stopping_ = false;
};

}  // namespace

BenchWorkload BenchWorkload::draw(std::uint64_t seed) {
  rt::Random random(seed);
  const auto one_of = [&](std::initializer_list<unsigned> values) {
    return std::data(values)[random.below(values.size())];
  };
  const auto between = [&](Nanos least, Nanos most) {  // each order of magnitude is as likely
    const double part = static_cast<double>(random.below(1000)) / 999;
    return std::chrono::duration_cast<Nanos>(least *
                                             std::pow(in_seconds(most) / in_seconds(least), part));
  };
  const auto pause = [&] { return random.below(6) == 0 ? Nanos{} : between(300us, 100ms); };
  BenchWorkload w{.seed = seed,
                  .nodes = one_of({2, 2, 3, 4, 6, 6, 16}),
                  .processes = one_of({1, 1, 1, 3}),
                  .directories = one_of({1, 1, 1, 2, 4, 16}),
                  .pause = pause(),
                  .commit = between(1ms, 50ms)};
  w.first_nodes_pause = random.below(5) == 0 ? pause() : w.pause;
  for (std::uint64_t kinds = 1 + random.below(4); kinds > 0; --kinds)
    w.mix.insert(w.mix.end(), one_of({1, 1, 3, 10}),
                 static_cast<BenchStep>(random.below(kStepNames.size())));
  return w;
}

std::string BenchWorkload::describe() const {
  std::string steps = mix.empty() ? " script" : "";
  for (std::size_t step = 0; step < kStepNames.size(); ++step)
    if (const auto weight = std::ranges::count(mix, static_cast<BenchStep>(step)))
      steps += fmt::format(" {}:{}", kStepNames.at(step), weight);
  return fmt::format("{}x{} in {}, pause {:.1f}/{:.1f} ms, commit {:.1f} ms,{}", nodes, processes,
                     directories, in_seconds(first_nodes_pause) * 1000, in_seconds(pause) * 1000,
                     in_seconds(commit) * 1000, steps);
}

BenchResult measure(const BenchWorkload& workload,
                    const std::function<void(daemon::NodeConfig&)>& configure, bool verbose) {
  BenchResult result;
  const ClusterOptions options{.seed = workload.seed,
                               .device_bytes = 2 * kGiB,
                               .operation_limit = 120s,
                               .verbose = verbose,
                               .configure = configure};
  const std::string failure = Cluster::run(options, [&](Cluster& cluster) {
                                result = Sitting(cluster, workload).run();
                              }).failure;
  result.failure = failure;
  return result;
}

}  // namespace etcfs::sim
