#include "sim/scenarios/mount.h"

#include <algorithm>

#include "base/memory_file.h"
#include "daemon/node.h"
#include "fs/lifecycle/request_context.h"
#include "sim/host/control.h"
#include "sim/host/sim_host.h"
#include "sim/host/tuning.h"
#include "sim/scenarios/cluster.h"

namespace etcfs::sim {
namespace {

using Status = Result<void>;

template <class T>
Status status(const Result<T>& result) {
  return result ? Status() : result.error();
}

std::string_view last_name(std::string_view path) { return path.substr(path.rfind('/') + 1); }

}  // namespace

Mount::Mount(Cluster& cluster, std::string name)
    : cluster_(cluster),
      name_(std::move(name)),
      host_(std::make_unique<SimHost>(cluster.etcd(), cluster.disk(), cluster.network(), name_)),
      operation_limit_(cluster.options().operation_limit) {
  if (cluster.options().rejoin)
    host_->on_fenced = [this] {
      if (!std::exchange(paused_, true)) spawn([this] { rejoin(); });
    };
  begin_process();
}

void Mount::begin_process() {
  const ClusterOptions& options = cluster_.options();
  const auto configure = [this, more = options.configure](daemon::NodeConfig& config) {
    joins_++;
    config.fs.processes = &processes_;
    if (cluster_.options().random_tuning) draw_tuning(cluster_.options().seed, config);
    if (more) more(config);
  };
  host_->begin_process({.journal = options.journal, .configure = configure});
}

Mount::~Mount() { crash(); }

bool Mount::running() const { return host_->has_node(); }
daemon::Node& Mount::node() { return host_->node(); }
fs::Filesystem& Mount::fs() { return node().fs(); }
SimKv& Mount::kv() { return host_->kv(); }
SimDevice& Mount::device() { return host_->device(); }
SimKernelCache& Mount::kernel() { return host_->kernel(); }

int Mount::call(const std::string& what, const std::function<Status()>& body) {
  const std::size_t number = ++operations_;
  rt::Future<Status> done;
  const auto holder = holders_.find(rt::Runtime::current().self());
  const fs::Handle lock = holder == holders_.end() || what == "close" ? 0 : holder->second;
  const SimProcesses::Pid pid = what == "close" ? 0 : current_process();
  const auto attempt = [&] {
    fs::RequestContext context;
    context.set_caller(pid);
    return body();
  };
  const auto request = [&] {
    const Status result = serve(attempt, lock, pid);
    if (cluster_.options().journal) host_->memory().commit();
    in_flight_.erase(number);
    done.set(result);
  };
  in_flight_[number] = request;
  if (!restarting_) spawn(request);
  const Nanos limit = operation_limit_;
  if (!done.wait_until(rt::now() + limit))
    cluster_.fail("no progress for " + std::to_string(limit / 1ms) + " ms: " + what + " on " +
                  name_);
  const Status result = done.get();
  return result ? 0 : reason_errno(result.error());
}

void Mount::must(const std::string& what, const std::function<Status()>& body) {
  cluster_.require(call(what, body), what + " on " + name_);
}

void Mount::use_disk(SimDisk& disk) { host_->use_disk(disk); }

int Mount::start() {
  return call("start", [this]() -> Status {
    ETCFS_CHECK(host_->start_node());
    host_->publish();
    return {};
  });
}

// As the FUSE session does.
Status Mount::serve(const std::function<Status()>& body, fs::Handle lock, SimProcesses::Pid pid) {
  if (!cluster_.options().rejoin) return body();
  for (;; rt::yield()) {
    changed_.wait([this] { return !paused_; });
    if (lost_locks_.contains(lock) || processes_.is_stopped(pid)) return Reason::kInterrupted;
    serving_++;
    const Status result = body();
    serving_--;
    changed_.notify_all();
    if (result || result.error() != Reason::kFenced) return result;
  }
}

// As the daemon does.
void Mount::rejoin() {
  changed_.wait([this] { return serving_ == 0; });
  host_->rejoin();
  fs().stop_holders([this](const std::vector<fs::LockedHandle>& locks) {
    for (const fs::LockedHandle& lock : locks) lost_locks_.insert(lock.handle);
    return processes_.stop(locks);
  });
  rejoins_++;
  if (node().fenced()) return rejoin();
  paused_ = false;
  changed_.notify_all();
}

void Mount::await_rejoin(std::size_t count) {
  const Time deadline = rt::now() + cluster_.options().operation_limit;
  if (!changed_.wait_until(deadline, [&] { return rejoins_ >= count && !paused_; }))
    cluster_.fail(name_ + " does not join again");
}

const fs::RejoinLosses& Mount::losses() const { return host_->node().losses(); }

void Mount::as_holder(const File& lock, const std::function<void()>& work) {
  rt::Fiber* const process = rt::Runtime::current().self();
  holders_[process] = lock.handle;
  work();
  holders_.erase(process);
}

void Mount::as_process(SimProcesses::Pid pid, const std::function<void()>& work) {
  rt::Fiber* const fiber = rt::Runtime::current().self();
  const SimProcesses::Pid outer = std::exchange(pids_[fiber], pid);
  work();
  pids_[fiber] = outer;
}

SimProcesses::Pid Mount::current_process() const {
  const auto found = pids_.find(rt::Runtime::current().self());
  return found == pids_.end() ? 0 : found->second;
}

int Mount::unmount() {
  const int error = call("unmount", [&] { return node().stop(); });
  crash();
  return error;
}

void Mount::crash() { host_->crash(); }

void Mount::restart() {
  restarting_ = true;
  serving_ = 0;
  host_->end_process();
  while (host_->has_orphaned_io()) rt::sleep_for(1ms);
  begin_process();
  rt::Future<Status> started;
  spawn([&] { started.set(host_->start_node()); });
  if (const Status result = started.get(); !result)
    cluster_.require(reason_errno(result.error()), "restart of " + name_);
  host_->publish();
  for (const fs::LockedHandle& lock : fs().lost_locks()) lost_locks_.insert(lock.handle);
  restarting_ = false;
  for (const auto& [number, request] : in_flight_) spawn(request);
}

void Mount::freeze(Nanos duration) { host_->pause(duration); }

void Mount::spawn(std::function<void()> process) { host_->spawn(std::move(process)); }

void Mount::set_user(std::uint32_t uid, std::uint32_t gid) {
  caller_.uid = uid;
  caller_.gid = gid;
}

void Mount::chdir(const std::string& path) { directory_ = stat(path).ino; }

Result<Ino> Mount::parent_of(std::string_view path) {
  const std::size_t slash = path.rfind('/');
  return resolve(path.substr(0, slash == std::string_view::npos ? 0 : slash));
}

Result<Ino> Mount::resolve(std::string_view path) {
  Ino at = directory_;
  while (!path.empty()) {
    const std::string_view name = path.substr(0, path.find('/'));
    ETCFS_TRY(const fs::Entry entry, fs().lookup(caller_, at, name));
    if (entry.ino == Ino{}) return Reason::kNotFound;
    at = entry.ino;
    path.remove_prefix(std::min(path.size(), name.size() + 1));
  }
  return at;
}

int Mount::lookup(const std::string& path) {
  return call("lookup " + path, [&] { return status(resolve(path)); });
}

fs::Attr Mount::stat(const std::string& path) {
  File file;
  must("stat " + path, [&]() -> Status {
    ETCFS_TRY(file.ino, resolve(path));
    return {};
  });
  return fstat(file);
}

std::vector<std::string> Mount::list(const std::string& path) {
  std::vector<std::string> names;
  must("list " + path, [&]() -> Status {
    ETCFS_TRY(const Ino ino, resolve(path));
    ETCFS_TRY(const fs::OpenReply opened, fs().opendir(ino));
    ETCFS_CHECK(fs().readdir(ino, opened.handle, 0, false, [&](const fs::DirItem& item) {
      if (item.name != "." && item.name != "..") names.emplace_back(item.name);
      return true;
    }));
    return fs().releasedir(ino, opened.handle);
  });
  std::sort(names.begin(), names.end());
  return names;
}

std::string Mount::readlink(const std::string& path) {
  std::string target;
  must("readlink " + path, [&]() -> Status {
    ETCFS_TRY(const Ino ino, resolve(path));
    ETCFS_TRY(target, fs().readlink(ino));
    return {};
  });
  return target;
}

int Mount::create(const std::string& path, int flags) {
  return call("create " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    ETCFS_TRY(const auto made, fs().create(caller_, parent, last_name(path), 0644, flags));
    return fs().release(made.entry.ino, made.open.handle, 0);
  });
}

int Mount::mknod(const std::string& path, std::uint32_t mode, std::uint64_t rdev) {
  return call("mknod " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    return status(fs().mknod(caller_, parent, last_name(path), mode, rdev));
  });
}

int Mount::mkdir(const std::string& path, std::uint32_t mode) {
  return call("mkdir " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    return status(fs().mkdir(caller_, parent, last_name(path), mode));
  });
}

int Mount::symlink(const std::string& target, const std::string& path) {
  return call("symlink " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    return status(fs().symlink(caller_, parent, last_name(path), target));
  });
}

int Mount::link(const std::string& from, const std::string& to) {
  return call("link " + from, [&]() -> Status {
    ETCFS_TRY(const Ino ino, resolve(from));
    ETCFS_TRY(const Ino parent, parent_of(to));
    return status(fs().link(caller_, ino, parent, last_name(to)));
  });
}

int Mount::unlink(const std::string& path) {
  return call("unlink " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    return fs().unlink(caller_, parent, last_name(path));
  });
}

int Mount::rmdir(const std::string& path) {
  return call("rmdir " + path, [&]() -> Status {
    ETCFS_TRY(const Ino parent, parent_of(path));
    return fs().rmdir(caller_, parent, last_name(path));
  });
}

int Mount::rename(const std::string& from, const std::string& to, fs::RenameMode mode) {
  return call("rename " + from, [&]() -> Status {
    ETCFS_TRY(const Ino source, parent_of(from));
    ETCFS_TRY(const Ino target, parent_of(to));
    return fs().rename(caller_, source, last_name(from), target, last_name(to), mode);
  });
}

File Mount::open(const std::string& path, int flags) {
  File file;
  cluster_.require(try_open(path, flags, file), "open " + path + " on " + name_);
  return file;
}

int Mount::try_open(const std::string& path, int flags, File& file) {
  if (const int error = flags & O_CREAT ? create(path, flags) : 0) return error;
  return call("open " + path, [&]() -> Status {
    ETCFS_TRY(const Ino ino, resolve(path));
    ETCFS_TRY(const fs::OpenReply opened, fs().open(caller_, ino, flags));
    file = {ino, opened.handle, opened.direct_io || (flags & O_DIRECT) != 0};
    processes_.note_open(fs::RequestContext::current()->caller(), opened.handle);
    return {};
  });
}

void Mount::close(const File& file) { cluster_.require(try_close(file), "close on " + name_); }

int Mount::try_close(const File& file, std::uint64_t lock_owner) {
  return call("close", [&]() -> Status {
    const Status flushed = fs().flush(file.ino, file.handle, lock_owner);
    if (!flushed && flushed.error() == Reason::kFenced) return flushed;
    ETCFS_CHECK(fs().release(file.ino, file.handle, lock_owner));
    return flushed;
  });
}

int Mount::lock(const File& file, const fs::LockRequest& request, bool wait) {
  fs::LockRequest own = request;
  if (own.pid == 0) own.pid = current_process();
  return call("lock", [&] { return fs().setlk(caller_, file.ino, file.handle, own, wait); });
}

int Mount::try_get(const std::string& path, std::string& data) {
  File file;
  if (const int error = try_open(path, O_RDONLY, file)) return error;
  const int error = call("read " + path, [&]() -> Status {
    ETCFS_TRY(const auto reply, fs().read(file.ino, file.handle, 0, kMiB, /*direct=*/true));
    data.clear();
    for (const auto piece : reply.pieces)
      data.append(reinterpret_cast<const char*>(piece.data()), piece.size());
    return {};
  });
  (void)try_close(file);
  return error;
}

fs::Attr Mount::fstat(const File& file) {
  fs::AttrReply reply;
  must("getattr", [&]() -> Status {
    ETCFS_TRY(reply, fs().getattr(file.ino));
    return {};
  });
  return reply.attr;
}

std::string Mount::read(const File& file, std::uint64_t offset, std::size_t size) {
  std::string data;
  must("read", [&]() -> Status {
    ETCFS_TRY(const auto reply, fs().read(file.ino, file.handle, offset, size, file.direct));
    for (const auto piece : reply.pieces)
      data.append(reinterpret_cast<const char*>(piece.data()), piece.size());
    return {};
  });
  return data;
}

int Mount::write(const File& file, std::uint64_t offset, std::string_view data,
                 fs::WriteFlags flags) {
  return call("write", [&] {
    return status(
        fs().write(caller_, file.ino, file.handle, offset, std::as_bytes(std::span(data)), flags));
  });
}

int Mount::truncate(const File& file, std::uint64_t size) {
  return call("truncate", [&] {
    return status(fs().setattr(caller_, file.ino, {.size = size, .handle = file.handle}));
  });
}

int Mount::fallocate(const File& file, int mode, std::uint64_t offset, std::uint64_t length) {
  return call("fallocate",
              [&] { return fs().fallocate(caller_, file.ino, file.handle, mode, offset, length); });
}

int Mount::fsync(const File& file) {
  return call("fsync", [&] { return fs().fsync(file.ino, file.handle, false); });
}

int Mount::syncfs() {
  return call("syncfs", [&] { return fs().syncfs(); });
}

meta::ControlReply Mount::try_control(const meta::ControlRequest& request) {
  meta::ControlReply reply;
  must("control request", [&] { return send_control(fs(), request, reply); });
  return reply;
}

meta::ControlReply Mount::control(const meta::ControlRequest& request) {
  meta::ControlReply reply = try_control(request);
  cluster_.require(reply.error, reply.message);
  return reply;
}

VolumeId Mount::create_volume(const std::string& name, std::uint64_t max_metadata) {
  const meta::ControlReply reply = control({.operation = meta::ControlOperation::kCreateVolume,
                                            .parent = kRootIno,
                                            .name = name,
                                            .max_metadata = max_metadata});
  return reply.volumes.at(0).id;
}

void Mount::put(const std::string& path, std::string_view data) {
  const File file = open(path, O_CREAT | O_WRONLY | O_TRUNC);
  for (std::size_t at = 0; at < data.size(); at += kMiB)
    cluster_.require(write(file, at, data.substr(at, kMiB)), "write to " + path);
  close(file);
}

std::string Mount::get(const std::string& path) {
  const File file = open(path, O_RDONLY);
  std::string data = read(file, 0, fstat(file).size + 1);
  close(file);
  return data;
}

}  // namespace etcfs::sim
