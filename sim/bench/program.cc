#include "sim/bench/program.h"

#include <sys/stat.h>

#include "fs/filesystem.h"
#include "fs/lifecycle/request_context.h"
#include "sim/fakes/sim_kernel_cache.h"

namespace etcfs::sim {
namespace {

// See docs/architecture/sharing.md for the calibration.
constexpr Nanos kRequestCpu = 9us, kKernelTime = 5us, kEntryCpu = 1us;

using DirectoryLock = SimKernelCache::DirectoryLock;

}  // namespace

void Cpu::use(Nanos time) {
  busy_until_ = std::max(busy_until_, rt::now()) + time;
  rt::sleep_until(Time(busy_until_));
}

Program::Program(Cluster& cluster, Mount& mount, Cpu& cpu, std::int32_t pid)
    : cluster_(cluster), mount_(mount), kernel_(mount.kernel()), cpu_(cpu), caller_{.pid = pid} {}

// `body` also fills the kernel's cache, because nothing may block between a reply and that.
template <class Body>
auto Program::request(const char* what, Body body) {
  rt::sleep_for(kKernelTime);
  cpu_.use(kRequestCpu);
  fs::RequestContext context;
  mount_.fs().asked_by(caller_.pid);
  auto result = body(mount_.fs());
  if (!result) cluster_.require(reason_errno(result.error()), what);
  mount_.fs().answered(0);
  return result;
}

void Program::attributes(Ino ino) {
  if (kernel_.find_attr(ino)) return;
  (void)request("getattr", [&](fs::Filesystem& fs) {
    const std::uint64_t asked = kernel_.learned();
    const Result<fs::AttrReply> reply = fs.getattr(ino);
    if (reply) kernel_.took_attr(reply->attr, reply->attr_timeout, asked);
    return reply;
  });
}

void Program::check_permissions(Ino directory, bool of_target) {
  kernel_.begin_permission_check(caller_.pid, of_target);
  attributes(directory);
  kernel_.end_permission_check(caller_.pid);
}

void Program::take_entry(Ino parent, const std::string& name, const fs::Entry& entry) {
  kernel_.took_entry(parent, name, entry);
  if (entry.ino == Ino{}) return;
  mount_.fs().add_reference(entry.ino, parent);
  kernel_.inodes().get(entry.ino);
}

// The caller uses the inode until it calls put().
Ino Program::find(Ino parent, const std::string& name) {
  if (const std::optional<Ino> cached = kernel_.find_name(parent, name))
    if (*cached == Ino{} || kernel_.inodes().use(*cached)) return *cached;
  return request("lookup",
                 [&](fs::Filesystem& fs) {
                   const Result<fs::Entry> entry = fs.lookup(caller_, parent, name);
                   if (entry) take_entry(parent, name, *entry);
                   return entry;
                 })
      ->ino;
}

Ino Program::walk(const std::string& directory) {
  Ino at = kRootIno;
  for (std::size_t begin = 0;
       check_permissions(at, /*of_target=*/false), begin < directory.size();) {
    const std::size_t end = std::min(directory.find('/', begin), directory.size());
    at = find(at, directory.substr(begin, end - begin));
    kernel_.inodes().put(at);
    begin = end + 1;
  }
  return at;
}

void Program::forget(Ino ino) {
  kernel_.inodes().put(ino);
  kernel_.forget_attr(ino);
  if (kernel_.inodes().evict(ino)) kernel_.forget_pages(ino);
}

File Program::open(const Path& path, int flags) {
  const Ino parent = walk(path.directory);
  File file;
  const auto take = [&file](const fs::OpenReply& opened) {
    file.handle = opened.handle;
    file.direct = opened.direct_io;
  };
  kernel_.begin_open(caller_.pid);
  if (flags & O_CREAT) {
    const DirectoryLock lock(kernel_, parent, {});
    check_permissions(parent, /*of_target=*/true);
    (void)find(parent, path.name);
    const auto made = request("create", [&](fs::Filesystem& fs) {
      Result<fs::Created> created = fs.create(caller_, parent, path.name, 0644, flags);
      if (created) take_entry(parent, path.name, created->entry);
      return created;
    });
    kernel_.forget_attr(parent);
    take(made->open);
    attributes(file.ino = made->entry.ino);
  } else {
    attributes(file.ino = find(parent, path.name));
    take(*request("open", [&](fs::Filesystem& fs) { return fs.open(caller_, file.ino, flags); }));
  }
  kernel_.end_open(caller_.pid);
  attributes(file.ino);  // most programs call fstat
  return file;
}

void Program::write(const File& file, std::size_t bytes, bool append) {
  const std::string data(bytes, 'x');
  (void)request("write", [&](fs::Filesystem& fs) {
    return fs.write(caller_, file.ino, file.handle, append ? kernel_.size(file.ino) : 0,
                    std::as_bytes(std::span(data)), {.append = append});
  });
  kernel_.forget_attr(file.ino);
}

void Program::read(const File& file) {
  attributes(file.ino);
  if (!file.direct && kernel_.has_pages(file.ino)) return;
  (void)request("read", [&](fs::Filesystem& fs) {
    Result<fs::ReadReply> data = fs.read(file.ino, file.handle, 0, kBlockBytes, file.direct);
    if (!file.direct) kernel_.took_pages(file.ino, 0, "x", /*end_of_file=*/true);
    return data;
  });
}

void Program::flock(const File& file) {
  using Lock = fs::LockRequest;
  const Lock lock{.kind = Lock::Kind::kFlock, .type = Lock::Type::kWrite, .owner = file.handle};
  (void)request("flock", [&](fs::Filesystem& fs) {
    return fs.setlk(caller_, file.ino, file.handle, lock, /*wait=*/true);
  });
  locked_ = true;
}

void Program::close(const File& file) {
  const std::uint64_t owner = std::exchange(locked_, false) ? file.handle : 0;
  (void)request("flush", [&](fs::Filesystem& fs) { return fs.flush(file.ino, file.handle, 0); });
  kernel_.inodes().put(file.ino);
  (void)request("release",
                [&](fs::Filesystem& fs) { return fs.release(file.ino, file.handle, owner); });
}

void Program::put(const Path& path, std::size_t bytes) {
  const File file = open(path, O_CREAT | O_WRONLY | O_TRUNC);
  if (bytes > 0) write(file, bytes);
  close(file);
}

void Program::stat(const Path& path) {
  kernel_.begin_open(caller_.pid);  // the benchmark has no large files, and so no queries
  const Ino ino = find(walk(path.directory), path.name);
  kernel_.end_open(caller_.pid);
  attributes(ino);
  kernel_.inodes().put(ino);
}

void Program::touch(const Path& path) {
  const Ino ino = find(walk(path.directory), path.name);
  attributes(ino);
  (void)request("setattr", [&](fs::Filesystem& fs) {
    const Result<fs::AttrReply> reply = fs.setattr(caller_, ino, {.mtime = {{.now = true}}});
    if (reply) kernel_.took_attr(reply->attr, reply->attr_timeout);
    return reply;
  });
  kernel_.inodes().put(ino);
}

void Program::link(const Path& from, const Path& to) {
  const Ino file = find(walk(from.directory), from.name), parent = walk(to.directory);
  const DirectoryLock lock(kernel_, parent, {});
  (void)find(parent, to.name);
  check_permissions(parent, /*of_target=*/true);
  (void)request("link", [&](fs::Filesystem& fs) {
    const Result<fs::Entry> entry = fs.link(caller_, file, parent, to.name);
    if (entry) take_entry(parent, to.name, *entry);
    return entry;
  });
  kernel_.forget_attr(parent);
  for (int uses = 0; uses < 2; ++uses) kernel_.inodes().put(file);
}

void Program::rename(const Path& from, const Path& to) {
  const Ino source = walk(from.directory), target = walk(to.directory);
  const DirectoryLock lock(kernel_, source, target);
  const Ino moved = find(source, from.name), replaced = find(target, to.name);
  check_permissions(source, /*of_target=*/true);
  check_permissions(target, /*of_target=*/true);
  (void)request("rename", [&](fs::Filesystem& fs) {
    return fs.rename(caller_, source, from.name, target, to.name, fs::RenameMode::kReplace);
  });
  kernel_.move_name(source, from.name, target, to.name);
  for (const Ino changed : {source, target, moved}) kernel_.forget_attr(changed);
  kernel_.inodes().put(moved);
  if (replaced != Ino{}) forget(replaced);
}

void Program::remove(const Path& path, bool directory) {
  const Ino parent = walk(path.directory);
  const DirectoryLock lock(kernel_, parent, {});
  const Ino victim = find(parent, path.name);
  check_permissions(parent, /*of_target=*/true);
  const DirectoryLock inner(kernel_, victim, {});
  (void)request("remove", [&](fs::Filesystem& fs) {
    return directory ? fs.rmdir(caller_, parent, path.name) : fs.unlink(caller_, parent, path.name);
  });
  kernel_.forget_name(parent, path.name);
  kernel_.forget_attr(parent);
  forget(victim);
}

void Program::unlink(const Path& path) { remove(path, /*directory=*/false); }

void Program::rmdir(const Path& path) { remove(path, /*directory=*/true); }

void Program::mkdir(const Path& path) {
  const Ino parent = walk(path.directory);
  const DirectoryLock lock(kernel_, parent, {});
  (void)find(parent, path.name);
  check_permissions(parent, /*of_target=*/true);
  const auto made = request("mkdir", [&](fs::Filesystem& fs) {
    const Result<fs::Entry> entry = fs.mkdir(caller_, parent, path.name, 0755);
    if (entry) take_entry(parent, path.name, *entry);
    return entry;
  });
  kernel_.forget_attr(parent);
  kernel_.inodes().put(made->ino);
}

void Program::list(const std::string& directory) {
  const Ino ino = walk(directory);
  const fs::OpenReply opened =
      *request("opendir", [&](fs::Filesystem& fs) { return fs.opendir(ino); });
  attributes(ino);  // opendir(3) calls fstat
  bool more = !(opened.keep_cache && kernel_.find_listing(ino));
  for (std::uint64_t offset = 0; more;) {
    std::int64_t entries = 0;
    (void)request("readdir", [&](fs::Filesystem& fs) {
      const Result<void> done =
          fs.readdir(ino, opened.handle, offset, false, [&](const fs::DirItem& item) {
            offset = item.next_offset;
            return ++entries > 0;
          });
      if (opened.cache_readdir) kernel_.took_listing(ino, {});
      return done;
    });
    cpu_.use(entries * kEntryCpu);
    more = entries > 0;
  }
  (void)request("releasedir",
                [&](fs::Filesystem& fs) { return fs.releasedir(ino, opened.handle); });
}

}  // namespace etcfs::sim
