// etcfsctl backup. The order of its steps is in docs/format/backup.md.
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/file.h>

#include <array>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <set>

#include "base/text.h"
#include "block/identity.h"
#include "block/stamps/device_check.h"
#include "block/uring_device.h"
#include "ctl/backup/records.h"
#include "ctl/mkfs_device.h"
#include "ctl/verb.h"
#include "ctl/volumes/common.h"
#include "input/mounts.h"
#include "input/values.h"
#include "volume/catalog.h"
#include "volume/stored_manifest.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;
using Path = std::filesystem::path;

constexpr std::string_view kLabel = "etcfsctl backup";  // of the snapshots that --keep may remove

struct BackupOptions {
  std::string device;
  std::uint64_t keep = 0;  // 0: all
};

// A file that replaces `path` only in commit(). A false result leaves its cause in errno.
class NewFile {
 public:
  NewFile() = default;
  NewFile(const NewFile&) = delete;
  ~NewFile() {
    if (named_) ::unlink(partial_.c_str());
  }

  bool create(const Path& path, const std::string& unique) {
    path_ = path;
    partial_ = path.parent_path() / ('.' + unique + ".partial");
    directory_ = block::Fd(::open(path.parent_path().c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (directory_.get() < 0) return false;
    fd_ = block::Fd(::openat(directory_.get(), ".", O_TMPFILE | O_RDWR | O_CLOEXEC, 0600));
    if (fd_.get() >= 0 || errno != EOPNOTSUPP) return fd_.get() >= 0;
    fd_ = block::Fd(::open(partial_.c_str(), O_CREAT | O_EXCL | O_RDWR | O_CLOEXEC, 0600));
    named_ = fd_.get() >= 0;
    return named_;
  }

  int descriptor() const { return fd_.get(); }

  bool append(std::string_view bytes) const {
    while (!bytes.empty()) {
      const ssize_t count = ::write(fd_.get(), bytes.data(), bytes.size());
      if (count < 0) return false;
      bytes.remove_prefix(static_cast<std::size_t>(count));
    }
    return true;
  }

  // Keeps other backups from committing here. Some network filesystems cannot lock a directory.
  void lock_directory() const { (void)::flock(directory_.get(), LOCK_EX); }

  bool commit() {
    const std::string self = fmt::format("/proc/self/fd/{}", fd_.get());
    named_ = named_ ||
             ::linkat(AT_FDCWD, self.c_str(), AT_FDCWD, partial_.c_str(), AT_SYMLINK_FOLLOW) == 0;
    if (!named_ || ::fsync(fd_.get()) != 0 || ::rename(partial_.c_str(), path_.c_str()) != 0)
      return false;
    named_ = false;
    return true;
  }

  bool sync_directory() const { return ::fsync(directory_.get()) == 0 || errno == EINVAL; }

 private:
  Path path_, partial_;
  block::Fd directory_, fd_;
  bool named_ = false;  // partial_ exists
};

class IgnoreInterrupts {
 public:
  IgnoreInterrupts() {
    for (auto& [number, before] : signals_) before = std::signal(number, SIG_IGN);
  }
  IgnoreInterrupts(const IgnoreInterrupts&) = delete;
  ~IgnoreInterrupts() {
    for (const auto& [number, before] : signals_) (void)std::signal(number, before);
  }

 private:
  std::array<std::pair<int, void (*)(int)>, 3> signals_{
      {{SIGINT, nullptr}, {SIGTERM, nullptr}, {SIGHUP, nullptr}}};
};

Result<backup::Header> header_of(const Path& path) {
  std::string ignored;
  ETCFS_TRY(const backup::InputFile file, backup::open_input(path, ignored));
  return backup::read_header(file.source, file.size, ignored);
}

// For example backup-20261130T204716Z-5f3a09c1.
std::string unique_name() {
  rt::Runtime& runtime = rt::Runtime::current();
  std::string time = utc(runtime.wall_now());
  std::erase_if(time, [](char c) { return c == '-' || c == ':'; });
  return fmt::format("backup-{}-{:08x}", time, runtime.random() >> 32);
}

// Each step returns an exit status.
class BackupCommand {
 public:
  BackupCommand(const Context& context, const BackupOptions& options, const std::string& root)
      : c_(context),
        options_(options),
        root_(root),
        client_(root),
        catalog_(context.kv, context.keys,
                 [this] { return rt::now() < deadline_ ? Result<void>() : Reason::kTimeout; }),
        progress_(context.err) {}

  int run() {
    if (const int status = open_device()) return status;
    if (const int status = create_file()) return status;
    if (const int status = take_snapshot()) return status;
    if (const int status = write_file()) return status;
    if (const int status = publish()) return status;
    const int status = remove_older();
    report();
    return status;
  }

 private:
  int fail_file() {
    const int error = errno;
    progress_.clear();
    return c_.fail(fmt::format("cannot write {}: {}", path_.string(), std::strerror(error)));
  }

  template <class Record>
  Result<Record> read(const std::string& key, Result<Record> (*decode)(std::string_view),
                      Revision at = {}) const {
    ETCFS_TRY(const auto stored, catalog_.get(key, at));
    return stored ? decode(stored->value) : Reason::kCorrupt;
  }

  int open_device() {
    if (const int status = c_.require_filesystem()) return status;
    deadline_ = c_.deadline();
    const auto super = read(c_.keys.super(), meta::decode_super);
    if (!super) return c_.fail_etcd(super.error());
    device_path_ = options_.device.empty() ? c_.common.setting("device") : options_.device;
    if (std::string why; !device_bytes(device_path_, why)) return c_.fail(why);
    auto opened = block::UringDevice::open(device_path_, {.allow_file = true, .read_only = true});
    const Result<void> right = opened ? block::verify_device(**opened, *super) : opened.error();
    if (!right) return c_.fail(fmt::format("{}: {}", device_path_, reason_text(right.error())));
    device_ = std::move(*opened);
    return 0;
  }

  bool on_this_filesystem(const Path& directory) const {
    const auto mount = input::mount_of_path(directory);
    if (!mount) return false;
    if (const auto own = input::mount_of_path(root_); own && own->device == mount->device)
      return true;
    auto settings = input::recorded_settings(mount->device).value_or(input::MountSettings());
    std::error_code ignored;  // another node on this host
    return std::filesystem::weakly_canonical(settings["device"], ignored) ==
               std::filesystem::weakly_canonical(device_path_, ignored) ||
           (settings["fs"] == c_.common.fs_name && settings["etcd"] == c_.common.setting("etcd"));
  }

  int create_file() {
    std::error_code error;
    path_ = c_.common.operands.at(1);
    if (std::filesystem::is_directory(path_, error) || !path_.has_filename())
      path_ /= fmt::format("{}-{}.etcfs", c_.common.fs_name, name_);
    const Path resolved =
        std::filesystem::weakly_canonical(std::filesystem::absolute(path_, error), error);
    if (error) return c_.fail(path_.string() + ": " + error.message());
    path_ = resolved;
    if (on_this_filesystem(path_.parent_path()))
      return c_.fail(path_.string() +
                     " is on the filesystem itself, and would be lost together with etcd");
    if (std::filesystem::exists(path_, error)) {
      const bool empty =
          std::filesystem::is_regular_file(path_, error) && std::filesystem::is_empty(path_, error);
      const Result<backup::Header> old = header_of(path_);
      if (!empty && !old && old.error() != Reason::kCorrupt)
        return c_.fail(path_.string() + " exists and is not a backup, so it is not replaced");
    }
    return file_.create(path_, name_) ? 0 : fail_file();
  }

  // The epochs and counters are read after the snapshot, so that they cover all of its numbers.
  Result<void> read_header() {
    deadline_ = c_.deadline();
    header_.fs_name = c_.common.fs_name;
    ETCFS_TRY(const Revision at, catalog_.revision());
    ETCFS_TRY(auto snapshot, catalog_.snapshot(header_.id, at));
    if (snapshot.record.removed) return Reason::kNotFound;
    header_.snapshot = std::move(snapshot.record);
    snapshot_revision_ = snapshot.modified;
    ETCFS_TRY(header_.super, read(c_.keys.super(), meta::decode_super, at));
    ETCFS_TRY(header_.blocks, catalog_.manifest_blocks(header_.id, at));
    ETCFS_TRY(header_.epochs, catalog_.epochs(at));
    ETCFS_TRY(header_.next_family, read(c_.keys.family_counter(), meta::decode_family_counter, at));
    ETCFS_TRY(header_.next_snapshot.v,
              read(catalog_.keys().snapshot_counter(), meta::decode_number, at));
    ETCFS_TRY(const std::string first_block, block::read_first_block(*device_));
    header_.era = block::era_of(first_block);
    return {};
  }

  int fail_removed() const {
    return c_.fail(fmt::format("snapshot {} was removed before the backup was complete", name_));
  }

  int take_snapshot() {
    const meta::ControlReply reply = send(client_,
                                          {.operation = Operation::kCreateSnapshot,
                                           .name = name_,
                                           .temporary = true,
                                           .label = std::string(kLabel)},
                                          c_.err);
    if (reply.error != 0) return kFailed;
    header_.id = reply.snapshots.at(0).id;
    const Result<void> done = read_header();
    if (done) return 0;
    return done.error() == Reason::kNotFound ? fail_removed() : c_.fail_etcd(done.error());
  }

  // Reads the file as a restore will.
  Result<void> verify_file(const backup::OnProgress& on_progress) {
    std::string ignored;
    ETCFS_TRY(const auto file, backup::as_input(block::Fd(::dup(file_.descriptor())), ignored));
    file_bytes_ = file.size;
    ETCFS_TRY(const backup::Backup written, backup::read_backup(file.source, file.size, ignored));
    return backup::verify(written, on_progress);
  }

  int write_file() {
    const backup::OnProgress on_progress = [this](auto phase, auto done, auto total) {
      progress_.show(phase, done, total);
    };
    int status = 0;
    const auto append = [&](std::string_view bytes) -> Result<void> {
      if (file_.append(bytes)) return {};
      status = fail_file();
      return Reason::kIo;
    };
    Result<void> done = backup::write_backup(
        header_, volume::manifest_source(*device_, header_.blocks), append, on_progress);
    if (status != 0) return status;
    if (done && ::fsync(file_.descriptor()) != 0) return fail_file();
    if (done) done = verify_file(on_progress);
    progress_.clear();
    const Result<bool> kept = backup::has_token(*device_, header_);
    if (kept && !*kept)
      return c_.fail(
          fmt::format("snapshot {} is not on {}: it was removed, or the device is a copy", name_,
                      device_path_));
    if (done && kept) return 0;
    return c_.fail(fmt::format("the snapshot's manifest on {} {}", device_path_,
                               backup::damage_text(done ? kept.error() : done.error())));
  }

  // The snapshot is kept before the file gets its name: the file that it replaces may be the only
  // valid backup.
  int publish() {
    file_.lock_directory();
    const IgnoreInterrupts until_published;
    int status = 0;
    if (send(client_, {.operation = Operation::kKeepSnapshot, .snapshot = header_.id}, c_.err)
            .error)
      status = kFailed;
    else if (!file_.commit())
      status = fail_file();
    if (status != 0) {
      client_.call({.operation = Operation::kRemoveSnapshot, .snapshot = header_.id});
      return status;
    }
    return file_.sync_directory() ? record_completion() : fail_file();
  }

  int record_completion() {
    const auto now = static_cast<std::uint64_t>(rt::Runtime::current().wall_now().sec);
    const meta::Txn txn{
        .compares = {{.key = catalog_.keys().snapshot(header_.id), .number = snapshot_revision_.v}},
        .success = {meta::PutOp{catalog_.keys().backup(header_.id), meta::encode_number(now)}}};
    for (deadline_ = c_.deadline();; rt::sleep_for(100ms)) {
      const meta::TxnOutcome outcome = c_.kv.txn(txn, deadline_);
      if (outcome.done()) return outcome.reply.succeeded ? 0 : fail_removed();
      if (outcome.kind == meta::TxnOutcome::Kind::kUnknown && rt::now() < deadline_) continue;
      c_.fail_etcd(outcome.reason);
      return c_.fail(path_.string() + " is valid, but etcd may not have recorded its completion");
    }
  }

  // Snapshot numbers descend with time. A snapshot without a backup/ key is left over from a
  // killed backup. It is not counted, and goes once it is older than those that stay.
  int remove_older() {
    const auto listed = send(client_, {.operation = Operation::kListSnapshots}, c_.err);
    if (listed.error != 0) return kFailed;
    std::map<SnapshotId, meta::Snapshot> backups;
    for (const meta::SnapshotInfo& info : listed.snapshots) {
      if (info.record.removed) continue;
      existing_.insert(info.id);
      if (info.record.volume == VolumeId{} && info.record.label == kLabel && !info.temporary)
        backups[info.id] = info.record;
    }
    retained_ = backups.size();
    // A backup that has been removed meanwhile replaces no other.
    if (options_.keep == 0 || !backups.contains(header_.id)) return 0;

    std::uint64_t complete = 0;
    for (auto older = backups.find(header_.id); older != backups.end(); ++older) {
      const auto& [id, snapshot] = *older;
      if (complete < options_.keep) {
        deadline_ = c_.deadline();
        const auto key = catalog_.get(catalog_.keys().backup(id));
        if (!key) return c_.fail_etcd(key.error());
        complete += key->has_value();
        continue;
      }
      const meta::ControlRequest request{.operation = Operation::kRemoveSnapshot, .snapshot = id};
      const auto reply = client_.call(request);
      if (reply.error != 0 && reply.error != ENOENT)
        return c_.fail(fmt::format("cannot remove snapshot {}: {}", snapshot.name,
                                   error_text(request, reply)));
      existing_.erase(id);
      --retained_;
      removed_.push_back(snapshot);
    }
    return remove_files();
  }

  // The file of a restored backup has the uuid from before the restore.
  bool is_obsolete(const backup::Header& other) const {
    for (const meta::Snapshot& snapshot : removed_)
      if (snapshot.token_hash == other.snapshot.token_hash) return true;
    return other.super.uuid == header_.super.uuid && other.id > header_.id &&
           !existing_.contains(other.id);
  }

  int remove_files() {
    std::error_code error;
    for (std::filesystem::directory_iterator entry(path_.parent_path(), error), end;
         !error && entry != end; entry.increment(error)) {
      if (!std::filesystem::is_regular_file(entry->symlink_status(error))) continue;
      const Result<backup::Header> other = header_of(entry->path());
      if (!other || !is_obsolete(*other)) continue;
      if (::unlink(entry->path().c_str()) != 0 && errno != ENOENT)
        return c_.fail(
            fmt::format("cannot remove {}: {}", entry->path().string(), std::strerror(errno)));
      removed_files_.insert(entry->path());
    }
    return error ? c_.fail(path_.parent_path().string() + ": " + error.message()) : 0;
  }

  void report() const {
    const auto inodes = static_cast<std::uint64_t>(header_.snapshot.usage.inodes);
    const auto bytes = static_cast<std::uint64_t>(header_.snapshot.usage.blocks) * kBlockBytes;
    const std::string created = utc({.sec = header_.snapshot.created});
    if (c_.common.json) {
      Json json;
      json.begin_object().field("fs", header_.fs_name).field("uuid", uuid_text(header_.super.uuid));
      json.field("file", path_.string()).field("file_bytes", file_bytes_);
      json.field("snapshot", name_).field("created", created);
      json.field("inodes", inodes).field("used_bytes", bytes).field("retained", retained_);
      json.begin_array("removed_snapshots");
      for (const meta::Snapshot& snapshot : removed_) json.item(snapshot.name);
      json.end().begin_array("removed_files");
      for (const std::string& path : removed_files_) json.item(path);
      c_.out << json.end().end().text();
      return;
    }
    c_.out << fmt::format("wrote {} ({}): filesystem '{}' as of {}, {} inodes and {}\n",
                          escape_controls(path_.string()), human_bytes(file_bytes_),
                          header_.fs_name, created, inodes, human_bytes(bytes));
    for (const meta::Snapshot& snapshot : removed_)
      c_.out << "removed snapshot " << escape_controls(snapshot.name) << '\n';
    for (const std::string& path : removed_files_)
      c_.out << "removed " << escape_controls(path) << '\n';
    if (options_.keep == 0 && retained_ > 1)
      c_.out << retained_ << " backups now hold space on the device; --keep N removes older ones\n";
  }

  const Context& c_;
  const BackupOptions& options_;
  const std::string root_;
  const std::string name_ = unique_name();
  volume::Client client_;
  Time deadline_;  // of the catalog's reads
  const volume::Catalog catalog_;
  Progress progress_;
  std::string device_path_;
  std::unique_ptr<block::UringDevice> device_;
  Path path_;
  NewFile file_;
  backup::Header header_;
  Revision snapshot_revision_;
  std::uint64_t file_bytes_ = 0, retained_ = 0;
  std::set<SnapshotId> existing_;
  std::vector<meta::Snapshot> removed_;
  std::set<std::string> removed_files_;
};

int run_backup(const Context& context, const BackupOptions& options) {
  const auto mount = resolve_directory(context.common.operands.front());
  if (!mount) return context.fail(mount.error());
  return BackupCommand(context, options, mount->mountpoint).run();
}

std::string parse_keep(const std::string& text, std::uint64_t& keep) {
  keep = input::parse_count(text).value_or(0);
  return keep > 0 ? "" : in_quotes(text) + " is not a count of 1 or more";
}

}  // namespace

Verb backup_verb() {
  auto options = std::make_shared<BackupOptions>();
  return {
      .name = "backup",
      .help = "Save the metadata of a mounted filesystem, so that it survives the loss of etcd",
      .options = {{"--keep", "N",
                   "Afterwards keep only the newest N backups: remove the snapshots of the others, "
                   "and their files in this directory (default: keep all)",
                   [options](const std::string& text) { return parse_keep(text, options->keep); }},
                  text_option("--device", "PATH", options->device,
                              "The shared device (default: that of the mount)")},
      .positionals = {{.name = "MOUNTPOINT",
                       .help = "Where the filesystem is mounted",
                       .selects_mount = true},
                      {"FILE", "The file to write, or a directory for a new file"}},
      .run = [options](const Context& context) { return run_backup(context, *options); }};
}

}  // namespace etcfs::ctl
