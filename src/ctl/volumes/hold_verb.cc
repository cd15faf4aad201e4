// etcfsctl hold and its sub-verbs (docs/retention.md).
#include <fmt/format.h>

#include <filesystem>

#include "base/text.h"
#include "ctl/backup/backup_file.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"

namespace etcfs::ctl {
namespace {

struct HoldOptions {
  std::string backup;
  std::uint64_t id = 0;
};

// A volume, snapshot or backup.
struct Holdable {
  std::string kind;
  Family id;
  std::string name, path;
  meta::Holds holds;

  std::string text() const { return kind + ' ' + escape_controls(path.empty() ? name : path); }
  Json& describe(Json& json) const {
    json.field("kind", kind).field("id", id.v).field("name", name);
    return path.empty() ? json.null_field("path") : json.field("path", path);
  }
};

Holdable holdable(const std::string& mountpoint, const meta::VolumeInfo& volume) {
  return {"volume", volume.id, volume.record.name, path_of(mountpoint, volume),
          volume.record.holds};
}

Holdable holdable(const std::string& volume_path, const meta::SnapshotInfo& snapshot) {
  return {snapshot.record.volume == VolumeId{} ? "backup" : "snapshot", snapshot.id,
          snapshot.record.name, snapshot_path(volume_path, snapshot), snapshot.record.holds};
}

// One run of a sub-verb. The public methods return the exit status, and the others print errors.
class HoldCommand {
 public:
  HoldCommand(const HoldOptions& options, const Common& common, std::ostream& out,
              std::ostream& err)
      : options_(options), common_(common), out_(out), err_(err) {}

  int place() { return change(meta::ControlOperation::kPlaceHold); }
  int release() { return change(meta::ControlOperation::kReleaseHold); }

  int list() {
    if (!resolve()) return kFailed;
    std::optional<std::vector<Holdable>> found;
    if (!meta::in_snapshots(ino_))
      found = find_all();
    else if (const auto one = find_by_path())
      found = {*one};
    if (!found) return kFailed;
    Table table({"TAG", "KIND", "ID", "PATH OR NAME"});
    Json json;
    json.begin_object().begin_array("holds");
    for (const Holdable& item : *found)
      for (const std::string& tag : item.holds) {
        item.describe(json.begin_object().field("tag", tag)).end();
        table.row(
            {tag, item.kind, std::to_string(item.id.v), item.path.empty() ? item.name : item.path});
      }
    out_ << (common_.json ? json.end().end().text() : table.text());
    return 0;
  }

 private:
  const std::string& path() const { return common_.operands[0]; }
  std::nullopt_t refuse(const std::string& message) const {
    fail(err_, message);
    return std::nullopt;
  }

  bool resolve() {
    const auto directory = resolve_directory(path());
    if (!directory) return fail(err_, directory.message()) == 0;
    client_.emplace(directory->mountpoint);
    ino_ = directory->ino;
    return true;
  }

  int change(meta::ControlOperation operation) {
    if (!resolve()) return kFailed;
    const int selectors = (options_.backup.empty() ? 0 : 1) + (options_.id == 0 ? 0 : 1);
    if (selectors != (ino_ == kRootIno ? 1 : 0)) {
      fail(err_,
           "pass the path of a volume or snapshot, or the mount point with either --backup or --id "
           "(see etcfsctl hold --help)");
      return kUsage;
    }
    std::optional<Holdable> target = selectors == 0 ? find_by_path() : find_by_option();
    if (!target) return kFailed;
    const std::string& tag = common_.operands[1];
    meta::ControlRequest request{.operation = operation, .hold = tag};
    (target->kind == "volume" ? request.volume : request.snapshot) = target->id;
    const meta::ControlReply reply = send(*client_, request, err_);
    if (reply.error != 0) return kFailed;
    if (operation == meta::ControlOperation::kPlaceHold && target->kind == "volume")
      warn_if_snapshot(target->id, tag);
    const meta::Holds& holds =
        reply.volumes.empty() ? reply.snapshots.at(0).record.holds : reply.volumes[0].record.holds;
    if (common_.json) {
      Json json;
      target->describe(json.begin_object()).begin_array("holds");
      for (const std::string& each : holds) json.item(each);
      out_ << json.end().end().text();
    } else {
      out_ << fmt::format("{} hold {} on {}\n", holds.contains(tag) ? "placed" : "released",
                          in_quotes(tag), target->text());
    }
    return 0;
  }

  void warn_if_snapshot(VolumeId volume, const std::string& tag) {
    std::ostream nowhere(nullptr);
    const auto named =
        list_snapshots(*client_, nowhere, {.volume = volume, .name = tag, .live_only = true});
    if (named && !named->empty())
      err_ << "etcfsctl: warning: the hold is on the volume, and does not protect its snapshot "
           << in_quotes(tag) << "; for that, add a tag after the snapshot's name\n";
  }

  std::optional<Holdable> find_by_path() const {
    if (!meta::in_snapshots(ino_)) {
      const auto found = resolve_volume(path());
      if (!found) return refuse(found.message());
      return holdable(found->mountpoint, found->volume);
    }
    const auto found = resolve_snapshot(path());
    if (!found) return refuse(found.message());
    Holdable snapshot = holdable("", found->snapshot);
    std::error_code ignored;
    snapshot.path = std::filesystem::canonical(path(), ignored);
    return snapshot;
  }

  // The hash of its token tells a backup's snapshot from any other with the same number.
  std::optional<Holdable> find_by_option() {
    SnapshotFilter filter{
        .snapshot = SnapshotId{options_.id}, .name = options_.backup, .live_only = true};
    std::string token_hash;
    if (std::error_code ignored; options_.backup.find('/') != std::string::npos ||
                                 std::filesystem::is_regular_file(options_.backup, ignored)) {
      const Result<backup::Header> header = backup::header_of(options_.backup);
      if (!header) return refuse(options_.backup + " is not a readable backup file");
      filter = {.snapshot = header->id, .live_only = true};
      token_hash = header->snapshot.token_hash;
    }
    if (filter.snapshot > meta::kFirstSnapshot) filter.snapshot = kRootFamily;  // none either
    const auto snapshots = list_snapshots(*client_, err_, filter);
    if (!snapshots) return std::nullopt;
    for (const meta::SnapshotInfo& snapshot : *snapshots)
      if ((options_.id != 0 || snapshot.record.volume == VolumeId{}) &&
          (token_hash.empty() || token_hash == snapshot.record.token_hash))
        return holdable("", snapshot);
    return refuse(options_.id != 0
                      ? fmt::format("{} has no snapshot with the ID {}", path(), options_.id)
                      : fmt::format("{} has no backup {}", path(), in_quotes(options_.backup)));
  }

  // A volume and its snapshots, or everything.
  std::optional<std::vector<Holdable>> find_all() {
    const std::optional<Holdable> only = ino_ == kRootIno ? Holdable{} : find_by_path();
    if (!only) return std::nullopt;
    const auto volumes = list_volumes(*client_, err_, only->id);
    if (!volumes) return std::nullopt;
    const auto snapshots = list_snapshots(*client_, err_, {.volume = only->id, .live_only = true});
    if (!snapshots) return std::nullopt;
    std::vector<Holdable> all;
    std::map<VolumeId, std::string> paths;
    for (const meta::VolumeInfo& volume : *volumes)
      if (!volume.removing)
        paths[volume.record.lineage_of(volume.id)] =
            all.emplace_back(holdable(client_->mountpoint(), volume)).path;
    for (const meta::SnapshotInfo& snapshot : *snapshots)
      all.push_back(holdable(paths[snapshot.record.volume], snapshot));
    return all;
  }

  const HoldOptions& options_;
  const Common& common_;
  std::ostream& out_;
  std::ostream& err_;
  std::optional<volume::Client> client_;
  Ino ino_;
};

Verb hold_sub_verb(std::string name, std::string help, int (HoldCommand::*method)()) {
  const auto options = std::make_shared<HoldOptions>();
  Verb verb{.name = std::move(name), .help = std::move(help)};
  if (method == &HoldCommand::list) {
    verb.positionals = {{"PATH", "A volume or snapshot; or the mount point, for all holds"},
                        {"NAME", "A snapshot of that volume", /*optional=*/true}};
    verb.normalize = join_snapshot_operands(1);
  } else {
    verb.positionals = {{"PATH", "A volume or snapshot; or the mount point, with an option"},
                        {"TAG", "Names the hold, such as its reason"},
                        {"SNAPSHOT_TAG", "With this as the tag, TAG names a snapshot of the volume",
                         /*optional=*/true}};
    verb.normalize = join_snapshot_operands(2);
    verb.options = {
        text_option("--backup", "FILE", options->backup,
                    "The backup with this file, or whose snapshot has this name"),
        count_option("--id", options->id, "The snapshot with this ID in etcfsctl snapshot list")};
  }
  verb.run_without_etcd = [options, method](const Common& common, std::ostream& out,
                                            std::ostream& err) {
    return (HoldCommand(*options, common, out, err).*method)();
  };
  return verb;
}

}  // namespace

Verb hold_verb() {
  Verb verb{.name = "hold", .help = "Protect volumes, snapshots and backups from removal"};
  verb.sub_verbs.push_back(hold_sub_verb(
      "place", "Refuse every removal of a volume, snapshot or backup", &HoldCommand::place));
  verb.sub_verbs.push_back(hold_sub_verb("release", "End a hold", &HoldCommand::release));
  verb.sub_verbs.push_back(hold_sub_verb("list", "List holds", &HoldCommand::list));
  return verb;
}

}  // namespace etcfs::ctl
