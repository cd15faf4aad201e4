// etcfsctl locks: the holders and waiters of cluster locks and advisory locks, by path.
#include <fcntl.h>
#include <fmt/ranges.h>
#include <poll.h>
#include <spdlog/fmt/fmt.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <csignal>
#include <cstring>
#include <sstream>
#include <tuple>

#include "base/node_handle.h"
#include "cluster/lock_modes.h"
#include "ctl/inspect/directory_modes.h"
#include "ctl/inspect/paths.h"
#include "ctl/output.h"
#include "ctl/verb.h"
#include "fs/advisory/lock_report.h"
#include "meta/schema/records.h"
#include "meta/schema/volumes.h"

namespace etcfs::ctl {
namespace {

struct Lock {
  Ino ino;                // for "inodes", the directory of the family
  std::string_view type;  // rename, entries, inode, inodes, borrowed, flock or posix
  bool waiting = false, exclusive = false;
  NodeName node;
  std::uint64_t first = 0, last = 0;  // inode numbers; bytes for advisory locks
  std::uint64_t pid = 0;
  std::string path;

  bool advisory() const { return type == "flock" || type == "posix"; }
  const char* state() const { return waiting ? "waiting" : "held"; }
  const char* mode() const { return exclusive ? "exclusive" : "shared"; }
};

// Collects the locks of current epochs: all of them, or those that cover one file.
class LockReader {
 public:
  LockReader(const Context& context, std::optional<Ino> file) : context_(context), file_(file) {}

  Result<void> read_cluster_locks() {
    const meta::Keys& keys = context_.keys;
    ETCFS_CHECK(
        for_each_key(context_, keys.all("epoch"), [&](const meta::KeyValue& item) -> Result<void> {
          ETCFS_TRY(const Epoch epoch, meta::decode_epoch(item.value));
          if (const auto node = keys.parse_node("epoch", item.key)) epochs_[*node] = epoch;
          return {};
        }));
    ETCFS_CHECK(read_records(file_ ? keys.family_locks(file_->family()) : keys.all("lock"), false));
    return read_records(file_ ? keys.family_wants(file_->family()) : keys.all("want"), true);
  }

  Result<void> read_advisory_locks() {
    return for_each_key(context_, file_ ? context_.keys.plock(*file_) : context_.keys.all("plock"),
                        [this](const meta::KeyValue& item) { return add_advisory_locks(item); });
  }

  // False if there is no mount, or it does not reply.
  bool read_mount() {
    for (std::size_t count = 0;;) {
      std::string reply(64 * kKiB, '\0');
      const std::string request = fmt::format("{}{}", fs::kLocksRequest, count);
      const ssize_t size = ::getxattr(context_.common.mountpoint.c_str(), request.c_str(),
                                      reply.data(), reply.size());
      if (size < 0) return false;
      std::istringstream lines(reply.substr(0, static_cast<std::size_t>(size)));
      const std::size_t before = count;
      Lock lock{.node = context_.common.setting("node")};
      for (bool flock = false; lines >> lock.ino.v >> lock.waiting >> flock >> lock.exclusive >>
                               lock.first >> lock.last >> lock.pid;
           ++count) {
        lock.type = flock ? "flock" : "posix";
        if (!file_ || lock.ino == *file_) locks_.push_back(lock);
      }
      if (count - before < fs::kLocksPerReply) return true;
    }
  }

  const std::vector<Lock>& locks() const { return locks_; }
  const std::map<NodeName, Epoch>& epochs() const { return epochs_; }
  const std::set<NodeName>& silent_masters() const { return silent_masters_; }

 private:
  // A node holds the union of its record and its grants.
  Result<void> read_records(const std::string& prefix, bool requests) {
    std::map<std::pair<Family, NodeName>, cluster::LockModes> sums;
    ETCFS_CHECK(for_each_key(context_, prefix, [&](const meta::KeyValue& item) -> Result<void> {
      const meta::Keys& keys = context_.keys;
      const auto key = requests ? keys.parse_want(item.key) : keys.parse_lock(item.key);
      if (!key || epochs_[key->node] != key->epoch) return {};
      ETCFS_TRY(const meta::LockRecord record, meta::decode_lock(item.value));
      if (record.borrower) {  // only the lender knows which files the node has
        locks_.push_back({Ino(key->family, 0), "borrowed", false, true, key->node, 0, 0});
        return {};
      }
      cluster::LockModes& sum = sums[{key->family, key->node}];
      sum = merge(sum, {record.names, cluster::FileModes::of(record.files)});
      return {};
    }));
    for (const auto& [holder, modes] : sums)
      add_cluster_lock(holder.first, holder.second, modes, requests);
    return {};
  }

  void add_cluster_lock(Family family, const NodeName& node, const cluster::LockModes& modes,
                        bool waiting) {
    const Ino directory(family, 0);
    const auto add = [&](Ino ino, std::string_view type, meta::LockMode mode, Ino first, Ino last) {
      if (mode == meta::LockMode::kNone) return;
      locks_.push_back(
          {ino, type, waiting, mode == meta::LockMode::kExclusive, node, first.v, last.v});
    };
    const bool rename = family == kRenameFamily;
    if (!file_) add(directory, rename ? "rename" : "entries", modes.names, {}, {});
    if (rename) return;
    for (const meta::FileRange& range : modes.files.ranges()) {
      const Ino first(family, std::max(range.first, 1U)), last(family, range.last);
      if (file_) {
        if (first <= *file_ && *file_ <= last) add(*file_, "inode", range.mode, {}, {});
      } else if (first == last) {
        add(first, "inode", range.mode, {}, {});
      } else if (first < last) {
        add(directory, "inodes", range.mode, first, last);
      }
    }
  }

  // The mount asks the master that the key names. The list may have returned to the key meanwhile.
  Result<meta::AdvisoryLocks> complete(Ino ino, meta::AdvisoryLocks partial) {
    const meta::TenureId master = partial.master->tenure;
    if (silent_masters_.contains(master.node)) return partial;
    std::string reply(64 * kKiB, '\0');
    const std::string request =
        fmt::format("{}{}.{}.{}", fs::kMasterListRequest, ino.v, master.epoch.v, master.node);
    const ssize_t size =
        ::getxattr(context_.common.mountpoint.c_str(), request.c_str(), reply.data(), reply.size());
    if (size >= 0) return meta::decode_advisory(reply.substr(0, static_cast<std::size_t>(size)));
    meta::AdvisoryLocks list;
    ETCFS_CHECK(for_each_key(context_, context_.keys.plock(ino),
                             [&](const meta::KeyValue& item) -> Result<void> {
                               ETCFS_TRY(list, meta::decode_advisory(item.value));
                               return {};
                             }));
    if (list.master && epochs_[list.master->tenure.node] == list.master->tenure.epoch)
      silent_masters_.insert(list.master->tenure.node);
    return list;
  }

  Result<void> add_advisory_locks(const meta::KeyValue& item) {
    const auto ino = context_.keys.parse_plock(item.key);
    if (!ino) return {};
    ETCFS_TRY(meta::AdvisoryLocks list, meta::decode_advisory(item.value));
    if (list.master) {
      ETCFS_TRY(list, complete(*ino, std::move(list)));
    }
    for (const bool waiting : {false, true})
      for (const meta::AdvisoryLock& lock : waiting ? list.waiting : list.held)
        if (epochs_[lock.node] == lock.epoch)
          locks_.push_back({*ino, lock.flock ? "flock" : "posix", waiting, lock.exclusive,
                            lock.node, lock.start, lock.end, static_cast<std::uint64_t>(lock.pid)});
    return {};
  }

  const Context& context_;
  const std::optional<Ino> file_;
  std::map<NodeName, Epoch> epochs_;
  std::vector<Lock> locks_;
  std::set<NodeName> silent_masters_;
};

std::string path_argument(const Common& common) {
  return common.operands.empty() ? "" : common.operands[0];
}

// The lock key of a file in a snapshot has its FUSE node id, which stat() does not always report.
std::uint64_t node_id_of(const std::string& path, std::uint64_t st_ino) {
  if (!meta::in_snapshots(Ino(st_ino))) return st_ino;
  NodeHandle handle;
  int mount_id = 0;
  if (::name_to_handle_at(AT_FDCWD, path.c_str(), handle.get(), &mount_id, AT_SYMLINK_FOLLOW) != 0)
    return st_ino;
  return handle.node();
}

// stat() on the mount may wait for the very lock in question, so a child calls it, with a time
// limit.
std::optional<struct stat> stat_argument(const Common& common) {
  constexpr int kLimitMs = 2000;
  const std::string path = common.mountpoint + "/" + path_argument(common);
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_CLOEXEC) != 0) return std::nullopt;
  struct stat status {};
  const pid_t child = ::fork();
  if (child == 0) {
    ::close(STDOUT_FILENO);  // whoever reads our output must not wait for this process
    ::close(STDERR_FILENO);
    if (::stat(path.c_str(), &status) == 0) {
      status.st_ino = node_id_of(path, status.st_ino);
      (void)!::write(ends[1], &status, sizeof status);
    }
    ::_exit(0);
  }
  ::close(ends[1]);
  pollfd reply{.fd = ends[0], .events = POLLIN};
  const bool ended = ::poll(&reply, 1, kLimitMs) > 0;
  const bool found = ended && ::read(ends[0], &status, sizeof status) == sizeof status;
  ::close(ends[0]);
  if (child > 0) {
    ::kill(child, SIGKILL);
    ::waitpid(child, nullptr, ended ? 0 : WNOHANG);
  }
  return found ? std::optional(status) : std::nullopt;
}

Result<Ino> find_argument(const Context& context) {
  const std::string& mount = context.common.mountpoint;
  const std::string path = path_argument(context.common);
  if (mount.empty()) return resolve_path(context, kRootIno, path);
  struct statx top {};
  if (::statx(AT_FDCWD, mount.c_str(), AT_STATX_DONT_SYNC, STATX_INO, &top) != 0)
    return Reason::kNotFound;
  // The kernel calls the root 1 until it has read its attributes.
  const auto ino = resolve_path(context, std::max(Ino(top.stx_ino), kRootIno), path);
  if (ino || ino.error() != Reason::kNotFound) return ino;
  // Only the mount knows symbolic links and names that are not committed yet.
  const auto target = stat_argument(context.common);
  if (!target || target->st_dev != makedev(top.stx_dev_major, top.stx_dev_minor)) return ino;
  return Ino(target->st_ino);
}

// A node with the exclusive lock of a file keeps its advisory locks in memory until another node
// calls stat().
bool make_holder_publish(const Common& common, const std::vector<Lock>& locks) {
  if (common.mountpoint.empty() || std::ranges::any_of(locks, &Lock::waiting)) return false;
  const auto remote = [&](const Lock& lock) {
    return lock.exclusive && lock.node != common.setting("node");
  };
  return std::ranges::any_of(locks, remote) && stat_argument(common);
}

bool blocks(const Lock& holder, const Lock& waiter) {
  if (!holder.exclusive && !waiter.exclusive) return false;
  if (!waiter.advisory() && holder.node == waiter.node) return false;
  const bool inodes = holder.type.starts_with("inode") && waiter.type.starts_with("inode");
  if (!inodes && (holder.type != waiter.type || holder.ino != waiter.ino)) return false;
  const auto range = [](const Lock& lock) {
    return lock.type == "inode" ? std::pair(lock.ino.v, lock.ino.v)
                                : std::pair(lock.first, lock.last);
  };
  return range(holder).first <= range(waiter).second && range(waiter).first <= range(holder).second;
}

void keep_contended(std::vector<Lock>& locks) {
  std::vector<Lock> waiters;
  std::ranges::copy_if(locks, std::back_inserter(waiters), &Lock::waiting);
  std::erase_if(locks, [&](const Lock& lock) {
    return !lock.waiting &&
           std::ranges::none_of(waiters, [&](const Lock& waiter) { return blocks(lock, waiter); });
  });
}

// Fills in the paths, drops the locks outside `top` and sorts the rest.
Result<void> arrange_by_path(const Context& context, Ino top, std::vector<Lock>& locks) {
  const auto place = [](const Lock& lock) { return lock.type == "rename" ? kRootIno : lock.ino; };
  std::set<Ino> inodes;
  for (const Lock& lock : locks) inodes.insert(place(lock));
  ETCFS_TRY(const auto paths, paths_below(context, top, inodes));
  std::erase_if(locks, [&](const Lock& lock) { return !paths.contains(place(lock)); });
  for (Lock& lock : locks) lock.path = paths.at(place(lock));
  std::ranges::stable_sort(locks, {}, [](const Lock& lock) {
    return std::tie(lock.path, lock.ino, lock.type, lock.waiting);
  });
  return {};
}

std::string table_text(const std::vector<Lock>& locks, const std::set<NodeName>& unasked) {
  Table table({"TYPE", "STATE", "MODE", "NODE", "PID", "RANGE", "PATH"});
  for (const Lock& lock : locks) {
    std::string range = "-";
    if (lock.type == "posix" || lock.type == "inodes")
      range = fmt::format("{}-{}", lock.first,
                          lock.last >= INT64_MAX ? "EOF" : std::to_string(lock.last));
    if (lock.type == "inodes" && lock.last - lock.first == kMaxIndex - 1) range = "all";
    table.row({std::string(lock.type), lock.state(), lock.mode(), lock.node,
               lock.pid != 0 ? std::to_string(lock.pid) : "-", range,
               lock.path.empty() ? fmt::format("(inode {})", lock.ino.v) : lock.path});
  }
  if (unasked.empty()) return table.text();
  return table.text() +
         fmt::format(
             "Not shown: advisory locks on files held exclusively by {}. Name a file on a mount, "
             "or run this as root on that node's mount.\n",
             fmt::join(unasked, ", "));
}

std::string masters_text(const std::set<NodeName>& masters) {
  if (masters.empty()) return {};
  return fmt::format(
      "Not shown: advisory locks on busy files whose lock master is {}. Run this as root on a "
      "mount that reaches that node.\n",
      fmt::join(masters, ", "));
}

std::string json_text(const Common& common, const std::vector<Lock>& locks,
                      const std::set<NodeName>& unasked, const std::vector<DirectoryMode>& modes) {
  Json json;
  json.begin_object().field("fs", common.fs_name).begin_array("locks");
  for (const Lock& lock : locks) {
    json.begin_object()
        .field("path", lock.path)
        .field("ino", lock.ino.v)
        .field("type", lock.type)
        .field("state", lock.state())
        .field("mode", lock.mode())
        .field("node", lock.node);
    if (lock.advisory()) json.field("pid", lock.pid);
    if (lock.type == "posix" || lock.type == "inodes")
      json.field("first", lock.first).field("last", lock.last);
    json.end();
  }
  json.end().begin_array("nodes_not_asked");
  for (const NodeName& node : unasked) json.item(node);
  add_to_json(json.end(), modes);
  return json.end().text();
}

Result<std::string> report(const Context& context, Ino top, bool only_contended) {
  LockReader reader(context, top.is_directory() ? std::nullopt : std::optional(top));
  ETCFS_CHECK(reader.read_cluster_locks());
  const bool published = !top.is_directory() && make_holder_publish(context.common, reader.locks());
  ETCFS_CHECK(reader.read_advisory_locks());
  const NodeName asked = reader.read_mount() ? context.common.setting("node") : "";
  std::vector<Lock> locks = reader.locks();
  if (only_contended) keep_contended(locks);
  ETCFS_CHECK(arrange_by_path(context, top, locks));
  std::set<NodeName> unasked;
  for (const Lock& lock : locks)
    if (!published && lock.type.starts_with("inode") && lock.exclusive && !lock.waiting &&
        lock.node != asked)
      unasked.insert(lock.node);
  const std::set<NodeName>& masters = reader.silent_masters();
  ETCFS_TRY(const auto modes, read_directory_modes(context, top, reader.epochs()));
  if (!context.common.json)
    return table_text(locks, unasked) + masters_text(masters) + text_of(modes);
  unasked.insert(masters.begin(), masters.end());
  return json_text(context.common, locks, unasked, modes);
}

int list_locks(const Context& context, bool only_contended) {
  if (const int status = context.require_filesystem()) return status;
  const auto top = find_argument(context);
  if (!top && top.error() == Reason::kNotFound)
    return context.fail(fmt::format(
        "no file {} in {}{}", path_argument(context.common), context.common.fs_name,
        top.failure().has_message() ? ": " + top.message() + " that cannot be followed" : ""));
  const Result<std::string> text = top ? report(context, *top, only_contended) : top.error();
  if (!text) return context.fail_etcd(text.error());
  context.out << *text;
  return 0;
}

}  // namespace

Verb locks_verb() {
  auto contended = std::make_shared<bool>();
  return {.name = "locks",
          .help = "List the holders and waiters of locks, and how directories are shared",
          .options = {flag_option("--contended", *contended,
                                  "Only the waiters and the locks that block them")},
          .operands = Operands::kPath,
          .run = [contended](const Context& context) { return list_locks(context, *contended); }};
}

}  // namespace etcfs::ctl
