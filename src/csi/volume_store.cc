#include "csi/volume_store.h"

#include <fmt/format.h>
#include <openssl/sha.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <sys/xattr.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <ctime>
#include <filesystem>
#include <sstream>

#include "base/text.h"
#include "csi/trash.h"

namespace etcfs::csi {
namespace {

constexpr const char* kStateDirectory = ".etcfs-csi";
constexpr const char* kExpandLock = "expand.lock";
constexpr const char* kPurgeLock = "purge.lock";
constexpr std::size_t kMaxDynamicId = 128;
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

Status write_record(const Fd& directory, const std::string& id, const VolumeRecord& record) {
  // The length is fixed, so that a pod cannot block expansion by using up the attribute space.
  const std::string text =
      fmt::format("{:019} {:o} {} {}", record.capacity_bytes, record.ownership.mode,
                  record.ownership.uid, record.ownership.gid);
  if (::fsetxattr(directory.get(), attribute_of(id).c_str(), text.data(), text.size(), 0) != 0)
    return system_failure("set the attribute", attribute_of(id));
  return {};
}

Outcome<std::optional<VolumeRecord>> read_record(const Fd& root, const std::string& id) {
  CSI_CHECK(check_id(id));
  CSI_TRY(const Fd directory, open_beneath(root, id, O_PATH | O_DIRECTORY));
  if (id.size() > kMaxDynamicId) return std::optional<VolumeRecord>();
  char text[256];
  const ssize_t size =
      ::getxattr(path_of(directory).c_str(), attribute_of(id).c_str(), text, sizeof text);
  if (size < 0 && errno == ENODATA) return std::optional<VolumeRecord>();
  if (size < 0 && (errno == ESTALE || errno == ENOENT))
    return Failure{Code::kNotFound, in_quotes(id) + " was deleted"};
  if (size < 0) return system_failure("read the attribute", attribute_of(id));
  VolumeRecord record;
  std::istringstream fields(std::string(text, size));
  fields >> record.capacity_bytes >> std::oct >> record.ownership.mode >> std::dec >>
      record.ownership.uid >> record.ownership.gid;
  if (!fields)
    return Failure{Code::kDataLoss, "the attribute " + in_quotes(attribute_of(id)) + " is damaged"};
  return std::optional(record);
}

// `directory` must have been opened before the change, to learn whether fencing has discarded it.
Status commit(const Fd& directory, const std::string& id) {
  if (::fsync(directory.get()) == 0) return {};
  return Failure{Code::kUnavailable, system_failure("commit", id).message};
}

// Builds a directory out of sight and renames it to `name`, unless that name exists by then.
Status install(const Fd& root, const Fd& parent, const std::string& name, const Ownership& owner,
               const std::optional<VolumeRecord>& record) {
  CSI_TRY(const State state, open_state(root));
  // Deletion must not need a new inode, because users delete when etcd is full.
  CSI_CHECK(open_lock(state, kPurgeLock));
  const std::string staged = random_name();
  if (::mkdirat(state.staging.get(), staged.c_str(), 0700) != 0)
    return system_failure("create", name);
  Status status = [&]() -> Status {
    CSI_TRY(const Fd directory, open_beneath(state.staging, staged));
    if (record) CSI_CHECK(write_record(directory, name, *record));
    if (::fchown(directory.get(), owner.uid, owner.gid) != 0 ||
        ::fchmod(directory.get(), owner.mode) != 0)
      return system_failure("set the owner and mode of", name);
    if (::renameat2(state.staging.get(), staged.c_str(), parent.get(), name.c_str(),
                    RENAME_NOREPLACE) != 0 &&
        errno != EEXIST)
      return system_failure("create", name);
    return {};
  }();
  ::unlinkat(state.staging.get(), staged.c_str(), AT_REMOVEDIR);
  return status;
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

std::string VolumeStore::id_for(const std::string& name) {
  std::string id;
  for (const unsigned char c : name.substr(0, kMaxDynamicId))
    id += std::isalnum(c) || (!id.empty() && (c == '-' || c == '.')) ? static_cast<char>(c) : '_';
  if (id == name) return id;
  unsigned char digest[SHA256_DIGEST_LENGTH];
  ::SHA256(reinterpret_cast<const unsigned char*>(name.data()), name.size(), digest);
  // No unchanged name contains '+'.
  id = id.substr(0, 48) + '+';
  for (const unsigned char byte : digest) id += fmt::format("{:02x}", byte);
  return id;
}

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
  return read_record(root, id);
}

Outcome<VolumeRecord> VolumeStore::create(const std::string& id, const VolumeRecord& wanted) const {
  CSI_TRY(const Fd root, open_root());
  auto found = read_record(root, id);
  if (found.failed_with(Code::kNotFound)) {
    CSI_CHECK(install(root, root, id, wanted.ownership, wanted));
    found = read_record(root, id);
  }
  if (!found && !found.failed_with(Code::kNotFound)) return found.error();
  if (!found && ::faccessat(root.get(), id.c_str(), F_OK, AT_SYMLINK_NOFOLLOW) != 0)
    return Failure{Code::kAborted, in_quotes(id) + " was deleted while it was being created"};
  if (!found || !*found)
    return Failure{Code::kAlreadyExists,
                   in_quotes(id) + " exists, but the driver did not create it"};
  // This also covers an earlier call that crashed before its commit.
  CSI_CHECK(commit(root, id));
  return **found;
}

Outcome<std::int64_t> VolumeStore::expand(const std::string& id,
                                          std::int64_t capacity_bytes) const {
  CSI_CHECK(check_id(id));
  CSI_TRY(const Fd root, open_root());
  CSI_TRY(const Fd directory, open_beneath(root, id));
  CSI_TRY(const State state, open_state(root));
  CSI_TRY(const Fd lock, open_lock(state, kExpandLock));
  CSI_CHECK(lock_exclusively(lock, kExpandLock));
  CSI_TRY(auto found, read_record(root, id));
  if (!found) return capacity_bytes;
  if (found->capacity_bytes < capacity_bytes) {
    found->capacity_bytes = capacity_bytes;
    CSI_CHECK(write_record(directory, id, *found));
  }
  CSI_CHECK(commit(directory, id));
  return found->capacity_bytes;
}

Status VolumeStore::remove(const std::string& id) const {
  CSI_TRY(const Fd root, open_root());
  const auto found = read_record(root, id);
  if (found.failed_with(Code::kNotFound)) return commit(root, id);
  CSI_CHECK(found);
  if (!*found)
    return Failure{Code::kFailedPrecondition,
                   in_quotes(id) + " is a static volume, which the driver never deletes"};
  CSI_TRY(const bool bound, is_bound(id));
  if (bound) return Failure{Code::kFailedPrecondition, in_quotes(id) + " is still published"};
  CSI_TRY(State state, open_state(root));
  CSI_CHECK(Trash(std::move(state.trash)).take(root, id, id));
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
  std::vector<ListedVolume> volumes;
  for (auto name = std::ranges::upper_bound(names, after);
       name != names.end() && volumes.size() < limit; ++name) {
    auto found = read_record(root, *name);
    if (found.failed_with(Code::kDataLoss)) found = std::optional(VolumeRecord());
    if (found.failed_with(Code::kNotFound)) continue;
    CSI_CHECK(found);
    if (*found) volumes.push_back({*name, (*found)->capacity_bytes});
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

}  // namespace etcfs::csi
