#include "sim/scenarios/fences.h"

#include <algorithm>
#include <deque>

#include "daemon/node.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/private_tree.h"

namespace etcfs::sim {
namespace {

constexpr std::size_t kPartBytes = 5000, kParts = 3, kRecordBytes = 16;

void pause_up_to(Nanos limit) { rt::sleep_for(Nanos(random_below(limit.count()))); }

// Returns whether the daemon has stopped the process.
bool run_process(Mount& node, SimProcesses::Pid parent, const std::function<void()>& work) {
  const SimProcesses::Pid pid = node.processes().fork(parent);
  node.as_process(pid, work);
  node.processes().exit(pid);
  return node.processes().is_stopped(pid);
}

// A forwarded write that a fence interrupts fails before the rejoin can stop its process.
int write_or_retry(Mount& node, const File& file, std::uint64_t offset, std::string_view data) {
  const int error = node.write(file, offset, data);
  return error == EIO ? node.write(file, offset, data) : error;
}

// The programs of the shared workload. Each ignores the errors of its later calls.
class Programs {
 public:
  explicit Programs(Cluster& cluster) : cluster_(cluster) {}

  // A server opens the lock file. Its worker locks it, and appends to another file for a while.
  void serve_as_master(Mount& node, const std::string& service, fs::LockRequest::Kind kind) {
    const SimProcesses::Pid server = node.processes().fork();
    File lock;
    node.as_process(server,
                    [&] { (void)node.try_open(service + ".lock", O_RDWR | O_CREAT, lock); });
    const std::uint64_t owner = ++serial_;
    const fs::LockRequest request{
        .kind = kind, .type = fs::LockRequest::Type::kWrite, .owner = owner};
    if (lock.handle != 0)
      run_process(node, server, [&] {
        if (node.lock(lock, request, /*wait=*/random_below(2) == 0) == 0) {
          masters_[service] = owner;
          append_records(node, service, owner);
        }
        (void)node.try_close(lock, owner);
      });
    if (kind == fs::LockRequest::Kind::kPosix && node.processes().is_stopped(server))
      cluster_.fail("stopped the parent of a POSIX lock's owner");
    node.processes().exit(server);
  }

  // Holds a lock that no other node wants, and writes a log that only disturb() touches.
  void serve_as_primary(Mount& node, const std::string& directory, const bool& running) {
    File lock, log;
    const fs::LockRequest request{.type = fs::LockRequest::Type::kWrite, .owner = ++serial_};
    // A rejoin that starts over may take its own changes for those of another node.
    const auto failed_joins = [&] { return node.joins() - node.rejoins(); };
    const bool ready = node.try_open(directory + "/log", O_RDWR | O_TRUNC, log) == 0 &&
                       node.try_open(directory + "/lock", O_RDWR, lock) == 0 &&
                       node.lock(lock, request) == 0 && node.write(log, 0, "start") == 0 &&
                       node.fsync(log) == 0;
    const std::size_t failed_before = failed_joins();
    int error = 0;
    for (std::uint64_t at = 0; ready && running && error == 0; at++, pause_up_to(400ms))
      error = write_or_retry(node, log, at, "x");
    if (error == EINTR && failed_joins() == failed_before && !disturbed_.contains(directory))
      cluster_.fail("stopped the primary of " + directory + " without a cause");
    if (error != 0 && error != EINTR)
      cluster_.fail("the primary of " + directory + " keeps its lock, but cannot write");
    for (const File& file : {log, lock})
      if (file.handle != 0) (void)node.try_close(file, request.owner);
  }

  void disturb(Mount& node, const std::string& directory) {
    disturbed_.insert(directory);
    File log;
    if (node.try_open(directory + "/log", O_RDWR | O_TRUNC, log) == 0) (void)node.try_close(log);
  }

  void replace_file(Mount& node, const std::string& directory, const std::string& own) {
    const std::string temporary = directory + "/tmp-" + own;
    if (!write_version(node, temporary)) return;
    if (random_below(4) > 0) return (void)node.rename(temporary, directory + "/config");
    const std::string name = directory + "/linked-" + std::to_string(++serial_);
    (void)node.link(temporary, name);
    check_complete(node, name);
    (void)node.unlink(temporary);
  }

  void rewrite_file(Mount& node, const std::string& path) { write_version(node, path); }

  void publish_directory(Mount& node, const std::string& directory) {
    const std::string name = directory + "/tree-" + std::to_string(++serial_);
    if (node.mkdir(name + ".new") != 0 || node.mkdir(name + ".new/sub") != 0) return;
    for (const char* file : {"/one", "/sub/two"}) write_version(node, name + ".new" + file);
    if (node.rename(name + ".new", name) == 0) trees_.push_back(name);
  }

  void check_complete(Mount& node, const std::string& path) {
    std::string data;
    if (node.try_get(path, data) != 0) return;
    if (data.size() != kParts * kPartBytes || !is_one_version(data))
      cluster_.fail(fmt::format("{} was published incomplete: {} bytes, read on {}", path,
                                data.size(), node.host().name()));
  }

  void check_unmixed(Mount& node, const std::string& path) {
    std::string data;
    if (node.try_get(path, data) == 0 && !is_one_version(data)) cluster_.fail(path + " is mixed");
  }

  void verify(Mount& node) {
    for (const std::string& tree : trees_) {
      if (node.lookup(tree) != 0) continue;
      for (const char* file : {"/one", "/sub/two"}) {
        cluster_.require(node.lookup(tree + file), "lookup of published " + tree + file);
        check_complete(node, tree + file);
      }
    }
    for (const auto& [place, record] : synced_) {
      const File journal = node.open(place.first + ".journal", O_RDONLY);
      if (node.read(journal, place.second, kRecordBytes) != record)
        cluster_.fail("a synced record of " + place.first + " was overwritten");
      node.close(journal);
    }
  }

 private:
  static bool is_one_version(const std::string& data) {
    return data.empty() || (data[0] != 0 && data.find_first_not_of(data[0]) == std::string::npos);
  }

  bool write_version(Mount& node, const std::string& path) {
    File file;
    if (node.try_open(path, O_WRONLY | O_CREAT | O_TRUNC, file) != 0) return false;
    const std::string part(kPartBytes, static_cast<char>('a' + ++serial_ % 26));
    for (std::size_t i = 0; i < kParts; i++) {
      pause_up_to(900ms);
      (void)node.write(file, i * kPartBytes, part);
    }
    (void)node.try_close(file);
    pause_up_to(900ms);
    return true;
  }

  void append_records(Mount& node, const std::string& service, std::uint64_t owner) {
    File journal;
    std::string old;
    if (node.try_get(service + ".journal", old) != 0) return;
    if (node.try_open(service + ".journal", O_RDWR, journal) != 0) return;
    std::uint64_t at = old.size();
    bool has_written = false;
    for (std::uint64_t n = 1 + random_below(25); n > 0; n--, at += kRecordBytes) {
      const bool superseded = masters_[service] != owner;
      const std::string record = fmt::format("{:016}", ++serial_);
      const int error = write_or_retry(node, journal, at, record);
      if (has_written && error == EIO)
        cluster_.fail(service + "'s master keeps its lock, but cannot write");
      const bool written = error == 0;
      has_written = has_written || written;
      if (written && superseded) cluster_.fail("two masters write to " + service);
      if (written && random_below(3) == 0 && node.fsync(journal) == 0)
        synced_[{service, at}] = record;
      pause_up_to(500ms);
    }
    (void)node.try_close(journal);
  }

  Cluster& cluster_;
  std::uint64_t serial_ = 0;
  std::map<std::string, std::uint64_t> masters_;
  std::map<std::pair<std::string, std::uint64_t>, std::string> synced_;
  std::vector<std::string> trees_;
  std::set<std::string> disturbed_;
};

// Shell scripts, each run in a new service. They take no advisory lock, and never sync.
class Scripts {
 public:
  explicit Scripts(Cluster& cluster) : cluster_(cluster) {}

  // `cat input >> archive && rm input`
  void archive(Mount& node, const std::string& directory) {
    const std::string record = fmt::format("<{}>", ++serial_), input = directory + "/" + record;
    const SimProcesses::Pid shell = node.processes().start_service();
    std::size_t rejoins = 0;
    const auto copy = [&] {
      const int error = append(node, "archive", record);
      rejoins = node.rejoins();
      return error;
    };
    // A removal that commits before the fence is as exposed as in a power failure.
    if (command(node, shell, [&] { return node.create(input); }) == 0 &&
        command(node, shell, copy) == 0 &&
        command(node, shell, [&] { return node.unlink(input); }) == 0 && node.rejoins() > rejoins)
      archived_.push_back(record);
    node.processes().exit(shell);
  }

  // `mkdir lock && work && rmdir lock`. A lock that stays behind is out of use after a while.
  void work_under_lock(Mount& node) {
    const std::string lock = fmt::format("locks/{}", rt::now().time_since_epoch() / 8s);
    const SimProcesses::Pid shell = node.processes().start_service();
    if (command(node, shell, [&] { return take(node, lock, shell); }) == 0) {
      const auto superseded = [&] { return holders_[lock] != std::pair(&node, shell); };
      for (std::uint64_t n = random_below(4); n > 0; n--) {
        const bool late = superseded();
        if (command(node, shell, [&] { return append(node, "worked", "x"); }) == 0 && late)
          cluster_.fail("two scripts work under " + lock);
      }
      (void)command(node, shell, [&] { return node.rmdir(lock); });
    }
    node.processes().exit(shell);
  }

  void verify(Mount& node) {
    const std::string archive = node.get("archive");
    for (const std::string& record : archived_)
      if (archive.find(record) == std::string::npos)
        cluster_.fail("after a fence, a script has removed " + record + ", whose copy is lost");
  }

 private:
  int command(Mount& node, SimProcesses::Pid shell, const std::function<int()>& call) {
    int error = 0;
    if (run_process(node, shell, [&] { error = call(); })) cluster_.fail("stopped a script");
    pause_up_to(1500ms);
    return error;
  }

  int take(Mount& node, const std::string& lock, SimProcesses::Pid shell) {
    const int error = node.mkdir(lock);
    if (error == 0) holders_[lock] = {&node, shell};
    return error;
  }

  static int append(Mount& node, const std::string& path, std::string_view text) {
    File file;
    if (const int error = node.try_open(path, O_WRONLY | O_APPEND, file)) return error;
    const int error = node.write(file, 0, text, {.append = true});
    return node.try_close(file) != 0 ? EIO : error;
  }

  Cluster& cluster_;
  std::uint64_t serial_ = 0;
  std::vector<std::string> archived_;
  std::map<std::string, std::pair<Mount*, SimProcesses::Pid>> holders_;
};

class Fences {
 public:
  explicit Fences(Cluster& cluster) : cluster_(cluster), programs_(cluster), scripts_(cluster) {
    for (const char* name : {"a", "b", "c"})
      if (nodes_.size() < 2 || random_below(2) == 0) nodes_.push_back(&cluster.mount(name));
  }
  ~Fences() { processes_.kill(); }

  void run(bool shared) {
    for (Mount* node : nodes_) node->host().set_peer_faults(SimNetworkFaults::random());
    for (std::size_t i = 0; i < nodes_.size(); i++)
      cluster_.require(nodes_[i]->mkdir(std::to_string(i)), "mkdir");
    for (const char* service : {"0/x", "y"}) nodes_[0]->put(std::string(service) + ".journal", "");
    if (shared) prepare_scripts(*nodes_[0]);
    for (std::size_t i = 0; i < nodes_.size(); i++) {
      if (shared)
        start_shared(*nodes_[i], std::to_string(i));
      else
        start_private(*nodes_[i], std::to_string(i));
    }
    for (int faults = 0; faults < 4; faults++) {
      pause_up_to(4s);
      cut_off(shared);
    }
    running_ = false;
    processes_.wait();
    rt::sleep_for(10s);
    for (Mount* node : nodes_) {
      node->await_rejoin(0);
      if (!shared) cluster_.require(node->syncfs(), "syncfs");
    }
    for (PrivateTree& tree : trees_) tree.verify(*nodes_[random_below(nodes_.size())]);
    programs_.verify(*nodes_.back());
    if (shared) scripts_.verify(*nodes_.back());
  }

 private:
  void repeat(Nanos pause, std::function<void()> body) {
    processes_.spawn([this, pause, body = std::move(body)] {
      for (; running_; pause_up_to(pause)) body();
    });
  }

  // Most runs are identified processes. They have no lock, so nothing may stop them.
  void repeat_on(Mount& node, const std::function<void()>& body) {
    repeat(1s, [this, &node, body] {
      if (random_below(4) == 0) return body();
      if (run_process(node, 0, body)) cluster_.fail("stopped a process that has no lock");
    });
  }

  void prepare_scripts(Mount& node) {
    for (const char* file : {"archive", "worked"}) node.put(file, "");
    cluster_.require(node.mkdir("locks"), "mkdir");
    cluster_.require(node.syncfs(), "syncfs");
  }

  void start_primary(Mount& node, const std::string& directory) {
    cluster_.require(node.mkdir(directory), "mkdir");
    for (const char* file : {"/lock", "/log"}) node.put(directory + file, "");
    cluster_.require(node.syncfs(), "syncfs");
    repeat(1s, [=, this, &node] {
      run_process(node, 0, [&] { programs_.serve_as_primary(node, directory, running_); });
    });
    if (random_below(3) == 0)
      repeat(6s, [=, this] { programs_.disturb(*nodes_[random_below(nodes_.size())], directory); });
  }

  void start_private(Mount& node, const std::string& own) {
    // No other node may have had these files, not even as part of a wider lock.
    cluster_.require(node.mkdir(own + "/top"), "mkdir");
    const File lock = node.open(own + "/top.lock", O_RDWR | O_CREAT);
    cluster_.require(node.lock(lock, {.type = fs::LockRequest::Type::kWrite, .owner = 1}), "lock");
    cluster_.require(node.fsync(lock), "fsync");
    PrivateTree& tree = trees_.emplace_back(cluster_, node, own + "/top");
    repeat(100ms, [this, &node, &tree, lock] {
      tree.step();
      if (node.holds_lost_lock(lock)) cluster_.fail("lost a lock that nobody wanted");
    });
  }

  void start_shared(Mount& node, const std::string& own) {
    using Kind = fs::LockRequest::Kind;
    start_primary(node, "primary-" + own);
    if (random_below(2) == 0) {
      repeat(3s, [this, &node] { programs_.serve_as_master(node, "0/x", Kind::kFlock); });
      repeat(3s, [this, &node] { programs_.serve_as_master(node, "y", Kind::kPosix); });
    }
    cluster_.require(node.mkdir("inputs-" + own), "mkdir");
    repeat(1s, [=, this, &node] { scripts_.archive(node, "inputs-" + own); });
    repeat(2s, [this, &node] { scripts_.work_under_lock(node); });
    const auto any_directory = [this] { return std::to_string(random_below(nodes_.size())); };
    repeat_on(node, [=, this, &node] { programs_.replace_file(node, any_directory(), own); });
    repeat_on(node, [=, this, &node] { programs_.rewrite_file(node, own + "/rewritten"); });
    repeat_on(node, [=, this, &node] { programs_.publish_directory(node, any_directory()); });
    repeat(1s, [=, this, &node] {
      programs_.check_complete(node, any_directory() + "/config");
      programs_.check_unmixed(node, any_directory() + "/rewritten");
    });
  }

  // With sharing, the next fault may also interrupt the rejoin.
  void cut_off(bool shared) {
    const std::size_t first = random_below(nodes_.size());
    // Until the next fault, the victim may also be unable to send to one peer.
    cluster_.network().heal();
    cluster_.network().set_blocked(nodes_[first]->host().name(),
                                   nodes_[random_below(nodes_.size())]->host().name(), true);
    std::vector<Mount*> victims{nodes_[first]};
    if (nodes_.size() > 2 && random_below(3) == 0) victims.push_back(nodes_[(first + 1) % 3]);
    const Nanos duration = 2s + Nanos(random_below(8'000'000'000));
    for (Mount* node : victims) {
      const std::uint64_t way = random_below(4);
      if (way == 0) node->freeze(duration);
      if (way == 1) node->kv().set_options({.lose_reply = 10'000});
      node->kv().set_partitioned(way > 1);
    }
    rt::sleep_for(duration);
    for (Mount* node : victims) {
      node->kv().set_partitioned(false);
      node->kv().set_options({});
    }
    rt::sleep_for(shared ? Nanos(random_below(3'000'000'000)) : 15s);
  }

  Cluster& cluster_;
  Programs programs_;
  Scripts scripts_;
  std::vector<Mount*> nodes_;
  std::deque<PrivateTree> trees_;
  rt::Group processes_{rt::Runtime::current(), "programs"};
  bool running_ = true;
};

}  // namespace

ScenarioReport run_fences(std::uint64_t seed, bool verbose) {
  const bool shared = seed % 2 == 0;
  const ClusterOptions options{
      .seed = seed,
      .in_place = !shared && seed % 3 == 0,  // a mixed file is a possible result of a crash there
      .rejoin = true,
      .operation_limit = 300s,
      .verbose = verbose,
      .configure =
          [seed](daemon::NodeConfig& config) {
            config.locks.in_place_grace = 1s;
            if (seed % 5 < 2) config.fs.dirty_age = 100ms;
            if (seed % 7 == 0) config.fs.step_changes = 1;
          },
      .random_tuning = true};
  return Cluster::run(options, [shared](Cluster& cluster) { Fences(cluster).run(shared); });
}

}  // namespace etcfs::sim
