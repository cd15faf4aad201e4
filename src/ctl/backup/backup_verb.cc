// etcfsctl backup. The order of its steps is in docs/format/backup.md.
#include <fmt/format.h>

#include <array>
#include <csignal>
#include <cstring>
#include <filesystem>

#include "base/resources.h"
#include "base/text.h"
#include "block/identity.h"
#include "block/stamps/device_check.h"
#include "block/uring_device.h"
#include "ctl/backup/health.h"
#include "ctl/backup/new_file.h"
#include "ctl/backup/records.h"
#include "ctl/backup/retention.h"
#include "ctl/mkfs_device.h"
#include "ctl/verb.h"
#include "ctl/volumes/inventory.h"
#include "input/mounts.h"
#include "volume/catalog.h"
#include "volume/stored_manifest.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;
using Path = std::filesystem::path;

struct BackupOptions {
  std::string device;
  std::uint64_t keep = 0;  // 0: all
  bool dry_run = false;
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
    if (const int status = choose_path()) return status;
    if (options_.dry_run) return preview();
    if (const int status = create_file()) return status;
    if (const int status = take_snapshot()) return status;
    examine();
    if (const int status = write_file()) return status;
    if (const int status = publish()) return status;
    const int status = remove_older();
    report();
    if (health_.problem.empty()) return status;
    return c_.fail("older backups were kept, because " + health_.problem);
  }

 private:
  int fail_file() {
    const int error = errno;
    progress_.clear();
    return c_.fail(fmt::format("cannot write {}: {}", path_.string(), std::strerror(error)));
  }

  int fail_directory() const {
    const char* const cause = std::strerror(errno);
    return c_.fail(
        fmt::format("cannot create a file in {}: {}", path_.parent_path().string(), cause));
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
    if (const auto size = device_bytes(device_path_); !size) return c_.fail(size.message());
    auto opened = block::UringDevice::open(device_path_, {.allow_file = true, .read_only = true});
    const Result<void> right = opened ? block::verify_device(**opened, *super) : opened.error();
    if (!right) return c_.fail(fmt::format("{}: {}", device_path_, reason_text(right.error())));
    device_ = std::move(*opened);
    header_.super = *super;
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

  std::string default_name() const { return fmt::format("{}-{}.etcfs", c_.common.fs_name, name_); }

  int choose_path() {
    std::error_code error;
    path_ = c_.common.operands.at(1);
    if (std::filesystem::is_directory(path_, error) || !path_.has_filename())
      path_ /= default_name();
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
      const Result<backup::Header> old = backup::header_of(path_);
      if (!empty && !old && old.error() != Reason::kCorrupt)
        return c_.fail(path_.string() + " exists and is not a backup, so it is not replaced");
    }
    return 0;
  }

  int create_file() {
    const Path directory = path_.parent_path();
    if (!file_.create(directory, name_)) return fail_directory();
    const Waiting waiting("another backup of this filesystem into " + directory.string());
    while (!file_.try_lock_name(c_.common.fs_name))
      rt::sleep_for(1ms * (50 + rt::Runtime::current().random_below(100)));
    return 0;
  }

  // The epochs and counters are read after the snapshot, so that they cover all of its numbers.
  Result<void> read_header() {
    deadline_ = c_.deadline();
    header_.fs_name = c_.common.fs_name;
    ETCFS_TRY(const Revision at, catalog_.revision());
    ETCFS_TRY(auto snapshot, catalog_.snapshot(header_.id, at));
    if (snapshot.record.removed) return Reason::kNotFound;
    header_.snapshot = std::move(snapshot.record);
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

  // Only then may the snapshot borrow from the overwrite reserve.
  bool will_remove_a_backup() {
    return options_.keep > 0 && retention_.load() == 0 && retention_.would_remove(options_.keep) &&
           backup::examine(c_, nullptr, on_progress_).problem.empty();
  }

  // On a full device, removes early what --keep would remove later, but never the newest backup.
  bool make_room() {
    progress_.clear();
    if (retention_.remove_snapshots(std::max<std::uint64_t>(options_.keep - 1, 1)) != 0)
      return false;
    for (const auto& [id, snapshot] : retention_.removed_snapshots()) {
      c_.err << "etcfsctl: the device is full; waiting for the space of the older backup "
             << escape_controls(snapshot.name) << ", which was removed" << std::endl;
      if (await_released(client_, c_.err, id) != 0) return false;
    }
    return !retention_.removed_snapshots().empty();
  }

  int take_snapshot() {
    meta::ControlRequest request{.operation = Operation::kCreateSnapshot,
                                 .name = name_,
                                 .temporary = true,
                                 .label = std::string(backup::kSnapshotLabel)};
    meta::ControlReply reply = call_with_progress(client_, request, progress_);
    if (is_device_full(reply) && will_remove_a_backup()) {
      request.use_reserve = true;
      reply = call_with_progress(client_, request, progress_);
      if (is_device_full(reply) && make_room())
        reply = call_with_progress(client_, request, progress_);
    }
    progress_.clear();
    if (reply.error != 0) return c_.fail(error_text(request, reply));
    header_.id = reply.snapshots.at(0).id;
    const Result<void> done = read_header();
    if (done) return 0;
    return done.error() == Reason::kNotFound ? fail_removed() : c_.fail_etcd(done.error());
  }

  // Damage that the snapshot has is still in etcd, because a repair needs all nodes unmounted.
  void examine() {
    auto manifest = volume::open_stored(*device_, header_.blocks, header_.snapshot.manifest_bytes);
    const backup::Backup taken{header_, manifest ? std::move(*manifest) : nullptr};
    health_ = backup::examine(c_, manifest ? &taken : nullptr, on_progress_);
    header_.damaged = health_.damaged;
  }

  // Reads the file as a restore will.
  Result<void> verify_file() {
    block::Fd copy(::dup(file_.descriptor()));
    if (copy.get() < 0) out_of_resources("open enough files", errno);
    ETCFS_TRY(const auto file, backup::as_input(std::move(copy)));
    file_bytes_ = file.size;
    ETCFS_TRY(const backup::Backup written, backup::read_backup(file.source, file.size));
    return backup::verify(written, on_progress_);
  }

  int write_file() {
    int status = 0;
    const auto append = [&](std::string_view bytes) -> Result<void> {
      if (file_.append(bytes)) return {};
      status = fail_file();
      return Reason::kIo;
    };
    Result<void> done = backup::write_backup(
        header_, volume::manifest_source(*device_, header_.blocks), append, on_progress_);
    if (status != 0) return status;
    if (done && ::fsync(file_.descriptor()) != 0) return fail_file();
    if (done) done = verify_file();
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

  void lock_directory() const {
    const Waiting waiting("the program that has locked " + path_.parent_path().string());
    while (!file_.try_lock_directory()) rt::sleep_for(100ms);
  }

  // A backup is useless without its file. In doubt, the file stays.
  bool is_held(const backup::Header& old) {
    deadline_ = c_.deadline();
    const auto stored = catalog_.snapshot(old.id);
    if (!stored) return stored.error() != Reason::kNotFound;
    return stored->record.token_hash == old.snapshot.token_hash && !stored->record.holds.empty();
  }

  // The snapshot is kept before the file gets its name: the file that it replaces may be the only
  // valid backup.
  int publish() {
    lock_directory();
    if (const auto old = backup::header_of(path_);
        old && (!health_.problem.empty() || is_held(*old)))
      path_.replace_filename(default_name());
    const IgnoreInterrupts until_published;
    int status = 0;
    if (send(client_, {.operation = Operation::kKeepSnapshot, .snapshot = header_.id}, c_.err)
            .error)
      status = kFailed;
    else if (!file_.commit(path_))
      status = fail_file();
    if (status != 0) {
      client_.call({.operation = Operation::kRemoveSnapshot, .snapshot = header_.id});
      return status;
    }
    if (!file_.sync_directory()) return fail_file();
    return health_.problem.empty() ? record_completion() : 0;
  }

  int record_completion() {
    const auto now = static_cast<std::uint64_t>(rt::Runtime::current().wall_now().sec);
    const meta::Txn txn{
        .compares = {{.op = meta::Compare::Op::kGreater,
                      .key = catalog_.keys().snapshot_name({}, name_)}},
        .success = {meta::PutOp{catalog_.keys().backup(header_.id), meta::encode_number(now)}}};
    for (deadline_ = c_.deadline();; rt::sleep_for(100ms)) {
      const meta::TxnOutcome outcome = c_.kv.txn(txn, deadline_);
      if (outcome.done()) return outcome.reply.succeeded ? 0 : fail_removed();
      if (outcome.kind == meta::TxnOutcome::Kind::kUnknown && rt::now() < deadline_) continue;
      c_.fail_etcd(outcome.reason);
      return c_.fail(path_.string() + " is valid, but etcd may not have recorded its completion");
    }
  }

  int remove_older() {
    if (const int status = retention_.load()) return status;
    // A backup that has been removed meanwhile replaces no other.
    if (options_.keep == 0 || !health_.problem.empty() || !retention_.has(header_.id)) return 0;
    if (const int status = retention_.remove_snapshots(options_.keep, header_.id)) return status;
    return retention_.remove_files(path_.parent_path(), header_);
  }

  // The new backup would have the lowest number, and count as one of --keep.
  int preview() {
    const Path directory = path_.parent_path();
    if (::access((directory / ".").c_str(), W_OK) != 0) return fail_directory();
    if (const int status = retention_.load()) return status;
    if (options_.keep > 0) health_ = backup::examine(c_, nullptr, on_progress_);
    progress_.clear();
    if (options_.keep > 0 && health_.problem.empty()) {
      if (const int status = retention_.remove_snapshots(options_.keep - 1)) return status;
      if (const int status = retention_.remove_files(directory, header_)) return status;
    }
    if (Json json; c_.common.json) {
      add_removals(json.begin_object().field("dry_run", true));
      c_.out << json.end().text();
      return 0;
    }
    c_.out << "would write a backup into " << escape_controls(directory.string()) << '\n';
    if (!health_.problem.empty())
      c_.out << "would keep the older backups, because " << escape_controls(health_.problem)
             << '\n';
    print_removals("would remove", "would keep");
    return 0;
  }

  void add_removals(Json& json) const {
    health_.problem.empty() ? json.null_field("problem") : json.field("problem", health_.problem);
    json.begin_array("removed_snapshots");
    for (const auto& [id, snapshot] : retention_.removed_snapshots()) json.item(snapshot.name);
    json.end().begin_array("held_snapshots");
    for (const std::string& name : retention_.held_snapshots()) json.item(name);
    json.end().begin_array("removed_files");
    for (const std::string& path : retention_.removed_files()) json.item(path);
    json.end();
  }

  void print_removals(std::string_view removed, std::string_view kept) const {
    for (const auto& [id, snapshot] : retention_.removed_snapshots())
      c_.out << removed << " snapshot " << escape_controls(snapshot.name) << '\n';
    for (const std::string& path : retention_.removed_files())
      c_.out << removed << ' ' << escape_controls(path) << '\n';
    for (const std::string& name : retention_.held_snapshots())
      c_.out << kept << " snapshot " << escape_controls(name) << ", which has a hold\n";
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
      json.field("inodes", inodes).field("used_bytes", bytes).field("retained", retention_.count());
      add_removals(json);
      c_.out << json.end().text();
      return;
    }
    c_.out << fmt::format("wrote {} ({}): filesystem '{}' as of {}, {} inodes and {}\n",
                          escape_controls(path_.string()), human_bytes(file_bytes_),
                          header_.fs_name, created, inodes, human_bytes(bytes));
    print_removals("removed", "kept");
    if (options_.keep == 0 && retention_.count() > 1)
      c_.out << retention_.count()
             << " backups now use space on the device; --keep N removes older ones\n";
  }

  const Context& c_;
  const BackupOptions& options_;
  const std::string root_;
  const std::string name_ = unique_name();
  volume::Client client_;
  Time deadline_;  // of the catalog's reads
  const volume::Catalog catalog_;
  Progress progress_;
  const backup::OnProgress on_progress_ = [this](auto phase, auto done, auto total) {
    progress_.show(phase, done, total);
  };
  backup::Retention retention_{c_, client_, options_.dry_run};
  std::string device_path_;
  std::unique_ptr<block::UringDevice> device_;
  Path path_;
  backup::NewFile file_;
  backup::Header header_;
  backup::Health health_;
  std::uint64_t file_bytes_ = 0;
};

int run_backup(const Context& context, const BackupOptions& options) {
  const auto mount = resolve_directory(context.common.operands.front());
  if (!mount) return context.fail(mount.message());
  return BackupCommand(context, options, mount->mountpoint).run();
}

Result<void> parse_keep(const std::string& text, std::uint64_t& keep) {
  keep = parse_typed_count(text).value_or(0);
  if (keep > 0) return {};
  return invalid(in_quotes(text) + " is not a count of 1 or more");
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
                              "The shared device (default: that of the mount)"),
                  dry_run_option(options->dry_run)},
      .positionals = {{.name = "MOUNTPOINT",
                       .help = "Where the filesystem is mounted",
                       .selects_mount = true},
                      {"FILE", "The file to write, or a directory for a new file"}},
      .run = [options](const Context& context) { return run_backup(context, *options); }};
}

}  // namespace etcfs::ctl
