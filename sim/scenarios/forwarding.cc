#include "sim/scenarios/forwarding.h"

#include <fcntl.h>
#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdlib>
#include <deque>
#include <map>
#include <set>

#include "base/log.h"
#include "base/memory_file.h"
#include "daemon/node.h"
#include "fs/durability/sync_request.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"

namespace etcfs::sim {
namespace {

constexpr std::size_t kLineBytes = 700, kHotFiles = 3, kCounters = 2;
constexpr unsigned kForwardingFaults = 5, kStepsPerFault = 25;

std::string padded_line(const std::string& text) {
  return fmt::format("{:<{}}\n", text, kLineBytes - 1);
}

struct Member {
  Mount* mount = nullptr;
  bool doomed = false;   // it is being fenced, so any call may fail
  unsigned epochs = 0;   // that have ended
  unsigned renames = 0;  // in progress
};

// A file whose number is changed only under an exclusive flock.
struct FileCounter {
  Ino ino;
  std::uint64_t last = 0, highest = 0, synced = 0;  // of the values written
  unsigned period = 0;                              // in which `last` was written
};

class Workload {
 public:
  explicit Workload(Cluster& cluster) : cluster_(cluster) {}
  void run();

  Cluster& cluster() { return cluster_; }
  Ino directory, spool, log;
  std::set<std::string> synced;  // lines of the log
  std::array<FileCounter, kCounters> counters;
  void check_counter(const FileCounter& counter, const std::string& data);
  unsigned period = 0;  // rises when a fence begins and when it ends
  std::uint64_t lock_owners = 0;
  unsigned steps = 0;
  bool pausing = false;

 private:
  void start(Member& member, const std::string& name);
  void let_work(unsigned more);
  void disturb(Member& member);
  void restart(Member& member);
  void fence(Member& member);
  void end_fence(Member& member);
  void await_request();
  void verify();

  Cluster& cluster_;
  std::deque<Member> members_;
};

class Worker {
 public:
  Worker(Workload& workload, Member& member, std::string name)
      : w_(workload), member_(member), name_(std::move(name)) {}

  void step() {
    epochs_ = member_.epochs;
    const std::string unique = fmt::format("{}.{}", name_, ++serial_);
    const std::string hot = fmt::format("hot{}", random_below(kHotFiles));
    switch (random_below(9)) {
      case 0:
        return append(padded_line(unique));
      case 1:
        return (void)(create(unique) &&
                      rename({w_.directory, unique}, {w_.directory, unique + "b"}) &&
                      unlink(unique + "b"));
      case 2:
        return (void)(create(unique) && rename({w_.directory, unique}, {w_.directory, hot}));
      case 3:
        return read({w_.directory, hot});
      case 4:
        return deliver(unique);
      case 5:
        return use_subdirectory(unique);
      case 6:
        return link(unique);
      default:
        return use_counter(w_.counters.at(random_below(kCounters)), random_below(3) > 0);
    }
  }

 private:
  fs::Filesystem& fs() { return member_.mount->fs(); }

  // False after a failure that the end of this node's epoch excuses.
  bool call(const std::string& what, const std::function<Result<void>(const fs::Caller&)>& body,
            const std::function<Result<void>(const fs::Effect&)>& replay = {}) {
    const int error = request(*member_.mount, what, body, replay);
    const bool excused = member_.doomed || member_.epochs != epochs_;
    if (!excused) w_.cluster().require(error, what + " by " + name_);
    return error == 0 && !excused;
  }

  Result<void> take_handle(const fs::Effect& effect, int flags) {
    ino_ = effect.ino;
    handle_ = effect.handle;
    return handle_ != 0 ? Result<void>() : open_now({.request = effect.request}, flags);
  }
  Result<void> open_now(const fs::Caller& caller, int flags) {
    ETCFS_TRY(const fs::OpenReply opened, fs().open(caller, ino_, flags));
    handle_ = opened.handle;
    return {};
  }
  bool open(Ino ino, int flags) {
    ino_ = ino;
    handle_ = 0;
    return call(
        "open", [&](const fs::Caller& caller) { return open_now(caller, flags); },
        [&](const fs::Effect& effect) { return take_handle(effect, flags); });
  }
  void close(std::uint64_t lock_owner = 0) {
    if (handle_ == 0) return;
    (void)request(*member_.mount, "close", [&](const fs::Caller&) {
      member_.mount->kernel().forget_pages(ino_);
      return fs().release(ino_, handle_, lock_owner);
    });
  }
  bool write(const std::string& data, bool append) {
    return call("write", [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(
          fs().write(caller, ino_, handle_, 0, std::as_bytes(std::span(data)), {.append = append}));
      member_.mount->kernel().forget_pages(ino_);
      return {};
    });
  }

  void append(const std::string& line) {
    bool done = open(w_.log, O_WRONLY | O_APPEND) && write(line, true);
    if (done && random_below(4) > 0) {
      done = call("fsync", [&](const fs::Caller&) { return fs().fsync(ino_, handle_, false); });
      if (done) w_.synced.insert(line);
    }
    close();
  }

  bool create(const std::string& name) {
    const int flags = (random_below(3) == 0 ? O_RDWR : O_WRONLY) | O_CREAT | O_EXCL;
    handle_ = 0;
    const auto body = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_TRY(const fs::Created made, fs().create(caller, w_.directory, name, 0644, flags));
      ino_ = made.entry.ino;
      handle_ = made.open.handle;
      return {};
    };
    const bool done =
        call("create " + name, body, [&](const fs::Effect& e) { return take_handle(e, flags); }) &&
        write(padded_line(std::to_string(ino_.v)), false);
    close();
    return done;
  }
  bool rename(fs::Place from, fs::Place to) {
    member_.renames++;
    const bool done = call(fmt::format("rename {}", from.name), [&](const fs::Caller& caller) {
      return fs().rename(caller, from.parent, from.name, to.parent, to.name,
                         fs::RenameMode::kReplace);
    });
    member_.renames--;
    return done;
  }
  bool unlink(const std::string& name, Ino parent = {}) {
    return call("unlink " + name, [&](const fs::Caller& caller) {
      return fs().unlink(caller, parent == Ino{} ? w_.directory : parent, name);
    });
  }

  // A change that took effect twice would fail with EEXIST or ENOENT.
  void deliver(const std::string& name) {
    if (!create(name) || !rename({w_.directory, name}, {w_.spool, name})) return;
    bool listed = false;
    const auto list = [&](const fs::Caller&) -> Result<void> {
      for (std::uint64_t offset = 0, before = 1; offset != std::exchange(before, offset);) {
        const auto take = [&](const fs::DirItem& item) {
          listed = listed || item.name == name;
          offset = item.next_offset;
          return true;
        };
        ETCFS_CHECK(fs().readdir(w_.spool, 0, offset, false, take));
      }
      return {};
    };
    if (!call("list", list)) return;
    if (!listed) w_.cluster().fail("a listing lacks " + name);
    if (random_below(3) > 0) return (void)unlink(name, w_.spool);
    if (rename({w_.spool, name}, {w_.spool, "latest"})) read({w_.spool, "latest"});
  }
  void use_subdirectory(const std::string& name) {
    Ino made;
    const auto mkdir = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_TRY(const fs::Entry entry, fs().mkdir(caller, w_.directory, name, 0755));
      made = entry.ino;
      return {};
    };
    const auto replay = [&](const fs::Effect& effect) -> Result<void> {
      made = effect.ino;
      return {};
    };
    const auto symlink = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(fs().symlink(caller, made, "out", "target"));
      return {};
    };
    (void)(call("mkdir " + name, mkdir, replay) && call("symlink", symlink) &&
           unlink("out", made) && call("rmdir " + name, [&](const fs::Caller& caller) {
             return fs().rmdir(caller, w_.directory, name);
           }));
  }
  void link(const std::string& name) {
    const auto body = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_TRY(const fs::Entry entry, fs().link(caller, ino_, w_.spool, name));
      if (entry.attr.nlink != 2) w_.cluster().fail("a wrong link count of " + name);
      return {};
    };
    if (!create(name)) return;
    member_.renames++;
    const bool linked = call("link " + name, body);
    member_.renames--;
    (void)(linked && unlink(name) && unlink(name, w_.spool));
  }

  // Other processes replace the file between any two of these calls.
  void read(fs::Place place) {
    const std::string name(place.name);
    Ino found;
    unsigned exits = 0;
    SimInodeTable& inodes = member_.mount->kernel().inodes();
    const auto lookup = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_TRY(const fs::Entry entry, fs().lookup(caller, place.parent, name));
      found = entry.ino;
      exits = member_.mount->host().exits();
      fs().add_reference(found, place.parent);
      inodes.get(found);
      return {};
    };
    handle_ = 0;
    if (call("lookup " + name, lookup)) {
      pause();
      // O_WRONLY is forwarded, and the others borrow. Unlike a kernel, the node lets all read.
      const int flags = std::array{O_RDONLY, O_RDWR, O_WRONLY, O_WRONLY}.at(random_below(4));
      // A restarted process does not know of all files that were only looked up.
      const auto body = [&](const fs::Caller& caller) {
        const Result<void> opened = open_now(caller, flags);
        return member_.mount->host().exits() != exits && !opened && opened.error() == Reason::kStale
                   ? Result<void>()
                   : opened;
      };
      ino_ = found;
      if (call("open " + name, body, [&](const fs::Effect& e) { return take_handle(e, flags); }) &&
          handle_ != 0)
        verify_contents();
    }
    close();
    if (found != Ino{}) inodes.put(found);
  }
  void verify_contents() {
    pause();
    std::string data;
    if (read_page(data) && data != padded_line(std::to_string(ino_.v)))
      w_.cluster().fail(fmt::format("{} read wrong data from file {:x}", name_, ino_.v));
  }
  // As the kernel does, this asks the node only if it has no page.
  bool read_page(std::string& data) {
    return call("read", [&](const fs::Caller&) -> Result<void> {
      SimKernelCache& kernel = member_.mount->kernel();
      const bool direct = fs().opened_direct(handle_);
      if (const std::string* page = direct ? nullptr : kernel.find_page(ino_, 0)) {
        data = *page;
        return {};
      }
      ETCFS_TRY(const auto reply, fs().read(ino_, handle_, 0, kBlockBytes, direct));
      data.clear();
      for (const auto piece : reply.pieces)
        data.append(reinterpret_cast<const char*>(piece.data()), piece.size());
      if (!direct) kernel.took_pages(ino_, 0, data, /*end_of_file=*/true);
      return {};
    });
  }

  // The read before the lock leaves a page, which another node's increment must invalidate.
  void use_counter(FileCounter& counter, bool increment) {
    using Lock = fs::LockRequest;
    const Lock lock{.kind = Lock::Kind::kFlock,
                    .type = increment ? Lock::Type::kWrite : Lock::Type::kRead,
                    .owner = ++w_.lock_owners};
    const auto flock = [&](const fs::Caller& caller) {
      return fs().setlk(caller, ino_, handle_, lock, /*wait=*/true);
    };
    std::string data;
    const bool opened = open(counter.ino, increment ? O_RDWR : O_RDONLY);
    const File file{ino_, handle_};
    // After a restart, a descriptor can have the number of one that has lost its lock.
    if (opened && !member_.mount->holds_lost_lock(file) && read_page(data) && call("flock", flock))
      member_.mount->as_holder(file, [&] {
        if (!read_page(data)) return;
        w_.check_counter(counter, data);
        if (increment) store(counter, std::strtoull(data.c_str(), nullptr, 10) + 1);
      });
    close(lock.owner);
  }
  void store(FileCounter& counter, std::uint64_t value) {
    counter.last = value;
    counter.highest = std::max(counter.highest, value);
    counter.period = w_.period;
    if (write(padded_line(std::to_string(value)), false) && random_below(3) == 0 &&
        call("fsync", [&](const fs::Caller&) { return fs().fsync(ino_, handle_, false); }))
      counter.synced = value;
  }

  static void pause() {
    const std::uint64_t kind = random_below(20);
    if (kind < 8) rt::sleep_for(Nanos(random_below(kind == 0 ? 900'000'000 : 60'000'000)));
  }

  Workload& w_;
  Member& member_;
  const std::string name_;
  unsigned serial_ = 0, epochs_ = 0;
  Ino ino_;
  fs::Handle handle_ = 0;
};

// Only a fence may lose increments, and only those that were not synced.
void Workload::check_counter(const FileCounter& counter, const std::string& data) {
  const std::uint64_t value = std::strtoull(data.c_str(), nullptr, 10);
  const bool exact = counter.period == period && period % 2 == 0;
  const std::uint64_t least = exact ? counter.last : counter.synced;
  const std::uint64_t most = exact ? counter.last : counter.highest;
  if (data != padded_line(std::to_string(value)) || value < least || value > most)
    cluster_.fail(fmt::format("counter {:x} is {:.20}, and not within {} and {}", counter.ino.v,
                              data, least, most));
}

void Workload::start(Member& member, const std::string& name) {
  Mount& mount = *(member.mount = &cluster_.mount(name));
  mount.kernel().inodes().on_forget([&mount](Ino ino, std::uint64_t lookups) {
    if (mount.serves()) mount.fs().forget(ino, lookups);
  });
  if (random_below(2) == 0) mount.host().set_peer_faults(SimNetworkFaults::random());
}

void Workload::let_work(unsigned more) {
  for (const unsigned until = steps + more; steps < until;) rt::sleep_for(5ms);
}

// Returns shortly after a frame of a forwarded request or its reply, if there is one soon.
void Workload::await_request() {
  const std::size_t before = cluster_.network().requests() + random_below(4);
  for (int i = 0; i < 5000 && cluster_.network().requests() <= before; ++i) rt::sleep_for(50us);
  rt::sleep_for(Nanos(random_below(random_below(2) == 0 ? 300'000 : 3'000'000)));
}

void Workload::fence(Member& member) {
  Mount& mount = *member.mount;
  const std::size_t rejoins = mount.rejoins();
  member.doomed = true;
  period++;
  mount.host().set_partition(random_below(3) == 0 ? Partition::kReplies : Partition::kBoth);
  rt::sleep_for(Nanos(random_below(300'000'000)));
  mount.host().set_partition(Partition::kBoth);
  while (!mount.host().fenced()) rt::sleep_for(100ms);
  mount.host().set_partition(Partition::kNone);
  mount.await_rejoin(rejoins + 1);
  end_fence(member);
}

// A late write of the old process can delay the new one beyond the lease.
void Workload::restart(Member& member) {
  rt::Group watch(rt::Runtime::current(), "slow restart");
  struct Kill {
    rt::Group& group;
    ~Kill() { group.kill(); }
  } kill{watch};
  watch.spawn([&] {
    rt::sleep_for(1s);
    member.doomed = true;
    period++;
  });
  member.mount->restart();
  watch.kill();
  if (member.doomed) end_fence(member);
}

void Workload::end_fence(Member& member) {
  Mount& mount = *member.mount;
  // A rename that has waited for the rejoin must fail if its file lost data. After accept-loss it
  // would succeed, and publish that file.
  while (member.renames > 0) rt::sleep_for(1ms);
  // As an administrator would, so that the node forwards again.
  (void)request(mount, "accept-loss", [&](const fs::Caller&) -> Result<void> {
    ETCFS_CHECK(mount.fs().getxattr(kRootIno, fs::kAcceptLossRequest));
    return {};
  });
  member.epochs++;
  member.doomed = false;
  period++;
}

// Long enough, in most cases, for writes to be withdrawn and files to be withheld from a release.
void stall_device(Mount& mount) {
  using Path = SimDevice::Path;
  const Nanos duration(random_below(2'500'000'000));
  if (random_below(2) == 0)
    mount.device().set_options({.turn = duration + 100ms});  // only writes, which outlast the stall
  else
    mount.device().set_path(random_below(2) == 0 ? Path::kFailing : Path::kQueueing);
  rt::sleep_for(duration);
  mount.device().set_options({});
  mount.device().set_path(Path::kWorking);
}

void Workload::disturb(Member& member) {
  const std::string name = member.mount->host().name();
  const std::string other = members_[random_below(members_.size())].mount->host().name();
  const std::uint64_t kind = random_below(8);
  await_request();
  ETCFS_LOG_INFO("fault", log::field("node", name), log::field("kind", kind));
  if (random_below(3) == 0) stall_device(*member.mount);
  if (kind < 3) return restart(member);
  if (kind < 5) return fence(member);
  if (kind == 5) return cluster_.network().reset(name, other);
  cluster_.network().set_blocked(name, other, true);
  rt::sleep_for(Nanos(random_below(2'000'000'000)));
  cluster_.network().heal();
}

void Workload::verify() {
  const std::string contents = members_.back().mount->get("d/log");
  std::set<std::string> lines;
  for (std::size_t at = 0; at < contents.size(); at += kLineBytes) {
    const std::string line = contents.substr(at, kLineBytes);
    if (line.size() != kLineBytes || !line.starts_with("node") || !lines.insert(line).second)
      cluster_.fail(fmt::format("the log has a repeated or torn line at {}: {:.20}", at, line));
  }
  for (const std::string& line : synced)
    if (!lines.contains(line)) cluster_.fail(fmt::format("the log lacks {:.20}", line));
  for (std::size_t i = 0; i < kCounters; ++i)
    check_counter(counters.at(i), members_.back().mount->get(fmt::format("d/counter{}", i)));
  // Nothing is in use any more, so every orphan goes, and so does every registration.
  for (const Time limit = rt::now() + 20s;; rt::sleep_for(500ms)) {
    std::string left;
    for (const meta::KeyValue& kv : cluster_.etcd().dump()) {
      const auto hold = cluster_.keys().parse_hold(kv.key);
      const auto is_holder = [&](const Member& m) {
        return m.mount->host().name() == hold->node &&
               *meta::decode_hold(kv.value) == m.mount->host().epoch();
      };
      if (cluster_.keys().parse_orphan(kv.key) ||
          (hold && std::ranges::any_of(members_, is_holder)))
        left = kv.key;
    }
    if (left.empty()) return;
    if (rt::now() >= limit) cluster_.fail(left + " stays");
  }
}

void Workload::run() {
  for (std::uint64_t n = 2 + random_below(3); n > 0; --n)
    start(members_.emplace_back(), fmt::format("node{}", n));
  Mount& first = *members_.front().mount;
  cluster_.require(first.mkdir("d"), "mkdir");
  cluster_.require(first.mkdir("spool"), "mkdir");
  spool = first.stat("spool").ino;
  first.put("d/log", "");
  for (std::size_t i = 0; i < kHotFiles; ++i) {
    const std::string path = fmt::format("d/hot{}", i);
    first.put(path, "");
    first.put(path, padded_line(std::to_string(first.stat(path).ino.v)));
  }
  for (std::size_t i = 0; i < kCounters; ++i) {
    const std::string path = fmt::format("d/counter{}", i);
    first.put(path, padded_line("0"));
    counters.at(i).ino = first.stat(path).ino;
  }
  directory = first.stat("d").ino;
  log = first.stat("d/log").ino;
  cluster_.require(first.syncfs(), "syncfs");

  rt::Group workers(rt::Runtime::current(), "workers");
  struct Kill {  // when the scenario fails
    rt::Group& group;
    ~Kill() { group.kill(); }
  } kill{workers};
  for (Member& member : members_)
    for (std::uint64_t n = 1 + random_below(2); n > 0; --n)
      workers.spawn([this, &member, n] {
        Worker worker(*this, member, fmt::format("{}-{}", member.mount->host().name(), n));
        for (; !pausing; ++steps) {
          worker.step();
          rt::sleep_for(Nanos(random_below(4'000'000)));
        }
      });
  for (unsigned fault = 0; fault < kForwardingFaults; ++fault) {
    let_work(kStepsPerFault);
    disturb(members_[random_below(members_.size())]);
  }
  let_work(kStepsPerFault);
  pausing = true;
  workers.wait();
  verify();
}

}  // namespace

ClusterOptions forwarding_options(std::uint64_t seed) {
  return {.seed = seed,
          .rejoin = true,
          .journal = true,
          .operation_limit = 60s,
          .configure = [](daemon::NodeConfig& config) {
            config.locks.sharing.mode = cluster::SharingMode::kForward;
            config.locks.in_place_grace = 1s;
          }};
}

int request(Mount& mount, const std::string& what,
            const std::function<Result<void>(const fs::Caller&)>& body,
            const std::function<Result<void>(const fs::Effect&)>& replay) {
  const fs::Caller caller{.request = mount.next_request()};
  return mount.call(what, [&]() -> Result<void> {
    Result<void> result;
    if (const fs::Effect* found = mount.fs().effect_of(caller.request)) {
      const fs::Effect effect = *found;
      mount.fs().asked_again(caller.request);
      if (effect.ino == Ino{} && effect.handle != 0 && replay)
        mount.fs().close_unanswered(effect.handle);
      if (effect.ino == Ino{}) result = Reason::kIo;
      if (effect.ino != Ino{} && replay) result = replay(effect);
    } else {
      result = body(caller);
    }
    if (!result && result.error() == Reason::kFenced) return result;
    mount.host().memory().commit();
    mount.fs().answered(caller.request);
    return result;
  });
}

ScenarioReport run_forwarding(std::uint64_t seed, bool verbose) {
  ClusterOptions options = forwarding_options(seed);
  options.in_place = seed % 4 == 3;
  options.verbose = verbose;
  options.random_tuning = true;
  if (seed % 3 == 0)
    options.configure = [forced = options.configure](daemon::NodeConfig& config) {
      forced(config);
      config.locks.sharing.mode = cluster::SharingMode::kAutomatic;
    };
  return Cluster::run(options, [](Cluster& cluster) { Workload(cluster).run(); });
}

}  // namespace etcfs::sim
