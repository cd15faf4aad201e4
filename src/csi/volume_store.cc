#include "csi/volume_store.h"

#include <fmt/format.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <sys/xattr.h>

#include <algorithm>
#include <cerrno>
#include <ctime>
#include <filesystem>

#include "base/log.h"
#include "base/text.h"
#include "csi/control.h"
#include "csi/trash.h"

namespace etcfs::csi {
namespace {

constexpr const char* kStateDirectory = ".etcfs-csi";
constexpr const char* kExpandLock = "expand.lock";
constexpr const char* kPurgeLock = "purge.lock";
constexpr const char* kNamesLock = "names.lock";
constexpr std::time_t kAbandonedAfterSeconds = 3600;

struct State {
  Fd directory, staging, trash;
};

Outcome<State> open_state(const Fd& root) {
  CSI_TRY(Fd directory, open_private_directory(root, kStateDirectory));
  CSI_TRY(Fd staging, open_private_directory(directory, "staging"));
  CSI_TRY(Fd trash, open_private_directory(directory, "trash"));
  return State{std::move(directory), std::move(staging), std::move(trash)};
}

// EtcFS locks regular files across nodes, but directories only locally.
Outcome<Fd> open_lock(const State& state, const char* name) {
  return open_beneath(state.directory, name, O_RDONLY | O_CREAT);
}

// Waits until no other controller is creating this volume or snapshot. Otherwise a slow creation
// could complete after a retry on another controller has succeeded and the result was deleted.
Outcome<Fd> lock_name(const Fd& root, const std::string& name) {
  CSI_TRY(const State state, open_state(root));
  CSI_TRY(Fd file, open_beneath(state.directory, kNamesLock, O_RDWR | O_CREAT));
  const struct flock byte {
    .l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = lock_offset_for(name), .l_len = 1
  };
  if (::fcntl(file.get(), F_OFD_SETLKW, &byte) != 0) return system_failure("lock", kNamesLock);
  return file;
}

Status check_id(const std::string& id) {
  const std::string path = '/' + id + '/';
  const auto has = [&](auto part) { return path.find(part) != std::string::npos; };
  if (has("//") || has("/./") || has("/../") || has('\0'))
    return Failure{
        Code::kNotFound,
        in_quotes(id) +
            " is not a volume id: expected a relative path without '.' and '..', such as teams/a"};
  if (id.substr(0, id.find('/')) == kStateDirectory)
    return Failure{Code::kNotFound, in_quotes(id) + " is reserved for the driver"};
  return {};
}

// With the id in the name, `cp -a` by root neither overwrites a record nor creates a volume.
std::string attribute_of(const std::string& id) { return "trusted.etcfs.csi." + id; }

Status write_attribute(const Fd& directory, const std::string& id, const VolumeRecord& record) {
  const std::string text = attribute_for(record);
  if (::fsetxattr(directory.get(), attribute_of(id).c_str(), text.data(), text.size(), 0) != 0)
    return system_failure("set the attribute", attribute_of(id));
  return {};
}

Outcome<std::optional<VolumeRecord>> read_attribute(const Fd& directory, const std::string& id) {
  if (id.size() > kMaxIdBytes) return std::optional<VolumeRecord>();
  char text[256];
  const ssize_t size =
      ::getxattr(path_of(directory).c_str(), attribute_of(id).c_str(), text, sizeof text);
  if (size < 0 && errno == ENODATA) return std::optional<VolumeRecord>();
  if (size < 0 && (errno == ESTALE || errno == ENOENT))
    return Failure{Code::kNotFound, in_quotes(id) + " was deleted"};
  if (size < 0) return system_failure("read the attribute", attribute_of(id));
  if (auto record = parse_attribute(std::string(text, size))) return record;
  return Failure{Code::kDataLoss, "the attribute " + in_quotes(attribute_of(id)) + " is damaged"};
}

// An EtcFS volume has the attribute if an administrator has copied a plain directory into it.
Outcome<std::optional<VolumeRecord>> read_record(const Fd& directory, const std::string& id,
                                                 const std::optional<meta::VolumeInfo>& volume) {
  std::optional<VolumeRecord> record;
  if (volume && volume->record.parent == kRootIno)
    record = parse_volume_label(volume->record.label);
  if (!record) {
    CSI_TRY(record, read_attribute(directory, id));
  }
  if (record && volume) {
    record->capacity_bytes = bytes_of(volume->record.limit.blocks);
    record->parameters.overwrite = volume->overwrite;
  }
  return record;
}

struct Found {
  std::optional<VolumeRecord> record;      // none for a static volume
  std::optional<meta::VolumeInfo> volume;  // none for a plain directory
};

Outcome<Found> find(const Fd& root, const std::string& id) {
  CSI_CHECK(check_id(id));
  CSI_TRY(const Fd directory, open_beneath(root, id, O_PATH | O_DIRECTORY));
  Found found;
  CSI_TRY(found.volume, Control(root).volume_at(directory));
  CSI_TRY(found.record, read_record(directory, id, found.volume));
  if (found.record || found.volume) return found;
  // A volume that has just been removed must not pass for a static one.
  CSI_TRY(const Fd again, open_beneath(root, id, O_PATH | O_DIRECTORY));
  if (!same_inode(directory, again))
    return Failure{Code::kAborted, in_quotes(id) + " was replaced during this call"};
  return found;
}

// The EtcFS volume from which a snapshot or a clone is to be made. `refusal` is for a directory.
Outcome<meta::VolumeInfo> find_source(const Fd& root, const std::string& id, Code refusal) {
  CSI_TRY(const Found found, find(root, id));
  if (found.volume) return *found.volume;
  return Failure{refusal,
                 in_quotes(id) + " is a plain directory, which has no snapshots or clones: it is " +
                     (found.record ? "a claim that was created without the feature 'volumes' of "
                                     "the filesystem or the driver"
                                   : "a static volume, and not the root of an EtcFS volume")};
}

// `directory` must have been opened before the change, to learn whether fencing has discarded it.
Status commit(const Fd& directory, const std::string& id) {
  if (::fsync(directory.get()) == 0) return {};
  return Failure{Code::kUnavailable, system_failure("commit", id).message};
}

// Builds a directory out of sight and renames it to `name`, unless that name exists by then.
// kUnimplemented if `staging` and `parent` are in different EtcFS volumes.
Status install_from(const Fd& staging, const Fd& parent, const std::string& name,
                    const Ownership& owner, const std::optional<VolumeRecord>& record) {
  const std::string staged = kStateDirectory + ('-' + random_name());
  if (::mkdirat(staging.get(), staged.c_str(), 0700) != 0) return system_failure("create", name);
  Status status = [&]() -> Status {
    // A pod that can write to `staging` could have put another directory in its place.
    CSI_TRY(const Fd directory, open_private_directory(staging, staged));
    CSI_TRY(const auto names, list_names(directory, 1));
    if (!names.empty()) return Failure{Code::kAborted, in_quotes(staged) + " was replaced"};
    if (record) CSI_CHECK(write_attribute(directory, name, *record));
    if (::fchown(directory.get(), owner.uid, owner.gid) != 0 ||
        ::fchmod(directory.get(), owner.mode) != 0)
      return system_failure("set the owner and mode of", name);
    if (::renameat2(staging.get(), staged.c_str(), parent.get(), name.c_str(), RENAME_NOREPLACE) ==
            0 ||
        errno == EEXIST)
      return {};
    if (errno == EXDEV) return Failure{Code::kUnimplemented, "cannot rename across volumes"};
    return system_failure("create", name);
  }();
  ::unlinkat(staging.get(), staged.c_str(), AT_REMOVEDIR);
  return status;
}

Status install(const Fd& root, const Fd& parent, const std::string& name, const Ownership& owner,
               const std::optional<VolumeRecord>& record) {
  CSI_TRY(const State state, open_state(root));
  // Deletion must not need a new inode, because users delete when etcd is full.
  CSI_CHECK(open_lock(state, kPurgeLock));
  Status status = install_from(state.staging, parent, name, owner, record);
  if (!status.failed_with(Code::kUnimplemented)) return status;
  return install_from(parent, parent, name, owner, record);
}

Status create_empty(const Fd& root, const std::string& id, const NewVolume& wanted) {
  Control control(root);
  CSI_TRY(const bool enabled, control.has_volumes());
  if (enabled) return control.create_volume(id, wanted);
  if (wanted.parameters.inodes != 0)
    return Failure{Code::kFailedPrecondition,
                   "the parameter inodes needs the feature 'volumes'; run 'etcfsctl upgrade'"};
  ETCFS_LOG_WARN("the size is not enforced, because the filesystem lacks the feature 'volumes'",
                 log::field("volume", id));
  return install(
      root, root, id, wanted.parameters.ownership,
      VolumeRecord{.capacity_bytes = wanted.size.bytes(), .parameters = wanted.parameters});
}

Status create_from_source(const Fd& root, const std::string& id, const NewVolume& wanted) {
  if (wanted.parameters.overwrite) {
    CSI_TRY(const bool known, Control(root).has_overwrite_modes());
    if (!known)
      return Failure{
          Code::kFailedPrecondition,
          "the parameter overwrite needs release 0.3 on all nodes, and then 'etcfsctl upgrade'"};
  }
  const Source& source = wanted.source;
  if (source.kind == Source::kNone) return create_empty(root, id, wanted);
  if (source.kind == Source::kSnapshot) return Control(root).clone_snapshot(id, wanted);
  CSI_TRY(const meta::VolumeInfo volume, find_source(root, source.id, Code::kInvalidArgument));
  return Control(root).clone_volume(id, wanted, volume);
}

// If a creator is still alive, its rename fails and its caller retries.
Status remove_abandoned(const Fd& staging) {
  CSI_TRY(const auto names, list_names(staging));
  for (const std::string& name : names) {
    struct stat status {};
    if (::fstatat(staging.get(), name.c_str(), &status, AT_SYMLINK_NOFOLLOW) == 0 &&
        status.st_mtime + kAbandonedAfterSeconds < std::time(nullptr))
      ::unlinkat(staging.get(), name.c_str(), AT_REMOVEDIR);
  }
  return {};
}

Outcome<Usage> usage_at(const Fd& directory, const std::string& name) {
  struct statfs status {};
  if (::fstatfs(directory.get(), &status) != 0) return system_failure("get the usage of", name);
  const auto amounts = [](std::int64_t unit, std::int64_t total, std::int64_t free,
                          std::int64_t available) {
    return Usage::Amounts{total * unit, (total - free) * unit, available * unit};
  };
  return Usage{amounts(status.f_frsize, status.f_blocks, status.f_bfree, status.f_bavail),
               amounts(1, status.f_files, status.f_ffree, status.f_ffree)};
}

}  // namespace

bool VolumeStore::is_bind_of(const input::Mount& bind, const std::string& id) {
  const std::string path = bind.root.substr(0, bind.root.find("//deleted"));
  return bind.is_etcfs() &&
         (path == '/' + id || path.starts_with(fmt::format("/{}/trash/{}~", kStateDirectory, id)));
}

Outcome<bool> VolumeStore::is_bound(const std::string& id) const {
  CSI_TRY(const MountPoint root, mounted());
  CSI_TRY(const auto mounts, etcfs_mounts());
  return std::ranges::any_of(mounts, [&](const input::Mount& mount) {
    return mount.device == root.mount->device && (mount.root + '/').starts_with('/' + id + '/') &&
           !mount.root.ends_with("//deleted");
  });
}

Outcome<MountPoint> VolumeStore::mounted() const {
  auto point = inspect_mount_point(mountpoint_);
  if (point && point->mount && point->mount->is_etcfs() && point->mount->root == "/") return point;
  return Failure{Code::kUnavailable, "EtcFS is not mounted on " + in_quotes(mountpoint_) +
                                         (point ? "" : ": " + point.error().message)};
}

Outcome<Fd> VolumeStore::open_root() const {
  CSI_TRY(const MountPoint root, mounted());
  Fd directory(::openat(root.directory.get(), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (directory.get() < 0) return system_failure("open", mountpoint_);
  return directory;
}

Outcome<OpenVolume> VolumeStore::open(const std::string& id) const {
  CSI_CHECK(check_id(id));
  CSI_TRY(const MountPoint root, mounted());
  CSI_TRY(Fd directory, open_beneath(root.directory, id, O_PATH | O_DIRECTORY));
  // The kernel's cache can answer the lookup for a daemon that has just died.
  struct statx status {};
  if (::statx(directory.get(), "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_NLINK, &status) != 0)
    return system_failure("stat", id);
  return OpenVolume{id, std::move(directory), *root.mount};
}

Outcome<OpenVolume> VolumeStore::open_or_create_static(const std::string& id,
                                                       const Ownership& ownership) const {
  CSI_CHECK(check_id(id));
  if (auto volume = open(id); !volume.failed_with(Code::kNotFound)) return volume;
  const std::filesystem::path path(id);
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const Fd parent, open_beneath(root, path.has_parent_path() ? path.parent_path() : "."));
  CSI_CHECK(install(root, parent, path.filename(), ownership, std::nullopt));
  CSI_CHECK(commit(parent, id));
  return open(id);
}

Outcome<std::optional<VolumeRecord>> VolumeStore::record(const std::string& id) const {
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const Found found, find(root, id));
  return found.record;
}

Outcome<VolumeRecord> VolumeStore::create(const std::string& id, const NewVolume& wanted) const {
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const Fd lock, lock_name(root, id));
  auto found = find(root, id);
  if (found.failed_with(Code::kNotFound)) {
    const Status created = create_from_source(root, id, wanted);
    if (!created.failed_with(Code::kAlreadyExists)) CSI_CHECK(created);
    found = find(root, id);
  }
  if (!found && !found.failed_with(Code::kNotFound)) return found.error();
  if (!found && ::faccessat(root.get(), id.c_str(), F_OK, AT_SYMLINK_NOFOLLOW) != 0)
    return Failure{Code::kAborted, in_quotes(id) + " was deleted while it was being created"};
  if (!found || !found->record)
    return Failure{Code::kAlreadyExists,
                   in_quotes(id) + " exists, but the driver did not create it"};
  // This also covers an earlier call that crashed before its commit.
  CSI_CHECK(commit(root, id));
  return *found->record;
}

Outcome<std::int64_t> VolumeStore::expand(const std::string& id, SizeRange size) const {
  CSI_CHECK(check_id(id));
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const Fd directory, open_beneath(root, id));
  CSI_TRY(const State state, open_state(root));
  CSI_TRY(const Fd lock, open_lock(state, kExpandLock));
  CSI_CHECK(lock_exclusively(lock, kExpandLock));
  CSI_TRY(Found found, find(root, id));
  if (found.volume) return Control(root).expand(*found.volume, size);
  if (!found.record) return size.bytes();
  if (found.record->capacity_bytes < size.bytes()) {
    found.record->capacity_bytes = size.bytes();
    CSI_CHECK(write_attribute(directory, id, *found.record));
  }
  CSI_CHECK(commit(directory, id));
  return found.record->capacity_bytes;
}

Status VolumeStore::remove(const std::string& id) const {
  CSI_TRY(const Fd root, open_root());
  const auto found = find(root, id);
  if (found.failed_with(Code::kNotFound)) return commit(root, id);
  CSI_CHECK(found);
  if (!found->record)
    return Failure{Code::kFailedPrecondition,
                   in_quotes(id) + " is a static volume, which the driver never deletes"};
  CSI_TRY(const bool bound, is_bound(id));
  if (bound) return Failure{Code::kFailedPrecondition, in_quotes(id) + " is still published"};
  if (found->volume) {
    CSI_CHECK(Control(root).remove_volume(found->volume->id));
    // The failed lookup makes the kernel drop the subtree from its caches.
    struct stat status {};
    ::fstatat(root.get(), id.c_str(), &status, AT_SYMLINK_NOFOLLOW);
  } else {
    CSI_TRY(State state, open_state(root));
    CSI_CHECK(Trash(std::move(state.trash)).take(root, id, id));
  }
  return commit(root, id);
}

Status VolumeStore::purge() const {
  CSI_TRY(const Fd root, open_root());
  if (open_beneath(root, kStateDirectory).failed_with(Code::kNotFound)) return {};
  CSI_TRY(State state, open_state(root));
  CSI_CHECK(remove_abandoned(state.staging));
  CSI_TRY(const auto deleted, list_names(state.trash, 1));
  if (deleted.empty()) return {};
  CSI_TRY(const Fd lock, open_lock(state, kPurgeLock));
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
    return Failure{Code::kAborted, "another controller is emptying the trash"};
  return Trash(std::move(state.trash)).purge();
}

Outcome<std::vector<ListedVolume>> VolumeStore::list(const std::string& after,
                                                     std::size_t limit) const {
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const auto names, list_names(root));
  CSI_TRY(auto top_level, Control(root).top_level_volumes());
  std::vector<ListedVolume> volumes;
  for (auto name = std::ranges::upper_bound(names, after);
       name != names.end() && volumes.size() < limit; ++name) {
    const auto directory = open_beneath(root, *name, O_PATH | O_DIRECTORY);
    std::optional<meta::VolumeInfo> volume;
    if (top_level.contains(*name)) volume = top_level[*name];
    auto found = directory ? read_record(*directory, *name, volume) : directory.error();
    if (found.failed_with(Code::kDataLoss)) found = std::optional(VolumeRecord());
    if (found.failed_with(Code::kNotFound)) continue;
    CSI_CHECK(found);
    if (*found) volumes.push_back({*name, **found});
  }
  return volumes;
}

Outcome<Usage> VolumeStore::usage() const {
  CSI_TRY(const MountPoint root, mounted());
  return usage_at(root.directory, mountpoint_);
}

Outcome<Usage> VolumeStore::usage(const OpenVolume& volume) {
  return usage_at(volume.directory, volume.id);
}

Outcome<SnapshotRecord> VolumeStore::create_snapshot(const std::string& name,
                                                     const std::string& volume) const {
  CSI_TRY(const Fd root, open_root());
  // The filesystem keeps names unique only within a volume.
  CSI_TRY(const Fd lock, lock_name(root, "/snapshot/" + name));
  Control control(root);
  if (auto earlier = control.snapshot_named(name); !earlier.failed_with(Code::kNotFound))
    return earlier;
  CSI_TRY(const meta::VolumeInfo source, find_source(root, volume, Code::kFailedPrecondition));
  return control.create_snapshot(name, source.id, volume);
}

Status VolumeStore::remove_snapshot(const std::string& id) const {
  CSI_TRY(const Fd root, open_root());
  return Control(root).remove_snapshot(id);
}

Outcome<std::vector<SnapshotRecord>> VolumeStore::list_snapshots(const std::string& id) const {
  CSI_TRY(const Fd root, open_root());
  return Control(root).list_snapshots(id);
}

}  // namespace etcfs::csi
