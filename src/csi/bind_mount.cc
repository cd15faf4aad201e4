#include "csi/bind_mount.h"

#include <sched.h>
#include <sys/mount.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/text.h"
#include "input/values.h"

namespace etcfs::csi {
namespace {

struct Flag {
  std::string_view on, off;
  unsigned bit;
};
constexpr Flag kFlags[] = {{"ro", "rw", MOUNT_ATTR_RDONLY},
                           {"nosuid", "suid", MOUNT_ATTR_NOSUID},
                           {"nodev", "dev", MOUNT_ATTR_NODEV},
                           {"noexec", "exec", MOUNT_ATTR_NOEXEC}};
constexpr unsigned kAllFlags =
    MOUNT_ATTR_RDONLY | MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOEXEC;
static_assert(MOUNT_ATTR_RDONLY == MS_RDONLY && MOUNT_ATTR_NOSUID == MS_NOSUID &&
              MOUNT_ATTR_NODEV == MS_NODEV && MOUNT_ATTR_NOEXEC == MS_NOEXEC);

// Access times depend on the daemon's options alone.
constexpr std::string_view kWithoutEffect[] = {"defaults", "bind",       "_netdev",
                                               "noatime",  "nodiratime", "relatime"};

// statx() would fail for an inode that FUSE has marked as bad.
Outcome<int> mount_id(const Fd& file) {
  const std::string path = "/proc/self/fdinfo/" + std::to_string(file.get());
  std::ifstream info(path);
  int id = 0;
  for (std::string word; info >> word;)
    if (word == "mnt_id:" && info >> id) return id;
  return system_failure("read", path);
}

Outcome<Fd> open_directory(const std::string& path, int flags) {
  Fd directory(::open(path.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC | flags));
  if (directory.get() >= 0) return directory;
  if (errno != ENOENT && errno != ENOTDIR) return system_failure("open", path);
  return Failure{Code::kNotFound, system_failure("open", path).message};
}

Outcome<Fd> clone_mount(const Fd& source) {
  Fd bind(::open_tree(source.get(), "", OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_EMPTY_PATH));
  if (bind.get() < 0) return system_failure("create a bind mount with", "open_tree");
  return bind;
}

// Before Linux 5.12, only an attached mount can change its flags. This attaches it in a namespace
// that ends with the calling thread.
Outcome<Fd> set_flags_in_new_namespace(const Fd& bind, unsigned flags, const std::string& scratch) {
  const char* path = scratch.c_str();
  if (::unshare(CLONE_NEWNS) != 0 ||
      ::mount(nullptr, "/", nullptr, MS_REC | MS_PRIVATE, nullptr) != 0 ||
      ::move_mount(bind.get(), "", AT_FDCWD, path,
                   MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_SYMLINKS) != 0 ||
      ::mount(nullptr, path, nullptr, MS_PRIVATE, nullptr) != 0 ||
      ::mount(nullptr, path, nullptr, MS_REMOUNT | MS_BIND | flags, nullptr) != 0)
    return system_failure("prepare a bind mount on", scratch);
  return clone_mount(bind);
}

}  // namespace

MountFlags MountFlags::of(const input::Mount& mount) {
  MountFlags flags;
  for (const std::string& option : input::split_list(mount.vfs_options)) flags.add(option);
  flags.cleared_ = kAllFlags & ~flags.set_;
  return flags;
}

bool MountFlags::add(std::string_view option) {
  for (const Flag& flag : kFlags) {
    if (option != flag.on && option != flag.off) continue;
    cleared_ |= flag.bit;
    set_ = option == flag.on ? set_ | flag.bit : set_ & ~flag.bit;
    return true;
  }
  if (option == "relatime" || option == "noatime") relatime_ = option == "relatime";
  return std::ranges::count(kWithoutEffect, option) > 0;
}

unsigned MountFlags::applied_to(const input::Mount& source) const {
  return (of(source).set_ & ~cleared_) | set_;
}

Outcome<MountPoint> inspect_mount_point(const std::string& path) {
  CSI_TRY(const Fd parent, open_directory(std::filesystem::path(path).parent_path(), 0));
  CSI_TRY(Fd directory, open_directory(path, O_NOFOLLOW));
  CSI_TRY(const int parent_id, mount_id(parent));
  CSI_TRY(const int id, mount_id(directory));
  if (id == parent_id) return MountPoint{std::move(directory), std::nullopt};
  const auto table = input::mount_table();
  if (!table) return Failure{Code::kInternal, table.message()};
  for (const input::Mount& mount : *table)
    if (mount.id == id) return MountPoint{std::move(directory), mount};
  return Failure{Code::kAborted, "another process is unmounting " + in_quotes(path)};
}

Outcome<std::vector<input::Mount>> etcfs_mounts() {
  const auto table = input::mount_table();
  if (!table) return Failure{Code::kInternal, table.message()};
  auto mounts = *table;
  std::erase_if(mounts, [](const input::Mount& mount) { return !mount.is_etcfs(); });
  return mounts;
}

Outcome<Fd> prepare_bind(const Fd& source, unsigned flags, const std::string& scratch) {
  CSI_TRY(Fd bind, clone_mount(source));
  // As a peer of its source, the bind would pass what is mounted on it to all other pods.
  mount_attr change{.attr_set = flags, .attr_clr = kAllFlags & ~flags, .propagation = MS_PRIVATE};
  if (::mount_setattr(bind.get(), "", AT_EMPTY_PATH, &change, sizeof change) == 0) return bind;
  if (errno != ENOSYS) return system_failure("set mount flags with", "mount_setattr");
  Outcome<Fd> prepared{Fd()};
  std::thread([&] { prepared = set_flags_in_new_namespace(bind, flags, scratch); }).join();
  return prepared;
}

Status attach_bind(const Fd& bind, const Fd& target) {
  if (::move_mount(bind.get(), "", target.get(), "",
                   MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH) == 0)
    return {};
  if (errno == ENOENT) return Failure{Code::kNotFound, "the volume or the target path was deleted"};
  return system_failure("attach a bind mount with", "move_mount");
}

Status detach_mount(const std::string& path, MountPoint point) {
  // A call that waits for the filesystem would make a plain unmount fail with EBUSY.
  if (::umount2(path.c_str(), MNT_DETACH | UMOUNT_NOFOLLOW) != 0)
    return system_failure("unmount", path);
  // Dropping the last reference to a fuseblk filesystem waits for its daemon.
  std::thread([directory = std::move(point.directory)] {}).detach();
  return {};
}

}  // namespace etcfs::csi
