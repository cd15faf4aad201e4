#include "ctl/diff/diff_verb.h"

#include <dirent.h>
#include <fmt/format.h>

#include <array>
#include <cerrno>

#include "base/text.h"
#include "ctl/diff/tree_diff.h"
#include "ctl/dump/snapshot_reader.h"
#include "ctl/volumes/snapshot_place.h"

namespace etcfs::ctl::diff {
namespace {

const char* file_type_name(std::uint32_t type) {
  switch (type) {
    case DT_REG:
      return "file";
    case DT_DIR:
      return "directory";
    case DT_LNK:
      return "symlink";
    case DT_FIFO:
      return "fifo";
    case DT_SOCK:
      return "socket";
    default:
      return "device";
  }
}

// No two paths look the same.
std::string printed_path(std::string_view path) {
  std::string text;
  for (const char c : path) text += c == '\\' ? std::string("\\x5c") : std::string(1, c);
  return escape_controls(text);
}

void print_changes(const std::vector<PathChange>& changes, std::ostream& out) {
  for (const PathChange& change : changes) {
    const char* const end = change.type == DT_DIR ? "/" : "";
    const std::string path = printed_path(change.path) + end;
    if (change.kind == PathChange::kRenamed)
      out << "R\t" << printed_path(change.old_path) << end << '\t' << path << '\n';
    else if (change.kind != PathChange::kModified)
      out << (change.kind == PathChange::kAdded ? "+\t" : "-\t") << path << '\n';
    if (change.modified) out << "M\t" << path << '\n';
  }
}

class DiffCommand {
 public:
  DiffCommand(const std::string& device, const Context& context)
      : device_(device), context_(context) {}

  int run(bool names_volume) {
    const Result<std::vector<PathChange>> changes = compare(names_volume);
    progress_.clear();
    if (!changes) return reader_.report(changes.failure());
    context_.common.json ? print_json(*changes) : print_changes(*changes, context_.out);
    return 0;
  }

 private:
  Result<std::vector<PathChange>> compare(bool names_volume) {
    const std::vector<std::string>& words = context_.common.operands;
    ETCFS_TRY(const SnapshotPlace from,
              names_volume ? resolve_related(words[0], words[1]) : resolve_place(words[0]));
    client_.emplace(from.mountpoint);
    ETCFS_CHECK(reader_.open_device(device_));
    ETCFS_TRY(before_, reader_.open(from.snapshot, from.volume_path));
    const bool names_end = words.size() > (names_volume ? 2U : 1U);
    ETCFS_TRY(after_,
              names_end ? open_end(words[0], words.back()) : open_present(before_->record.volume));

    const std::uint64_t total = static_cast<std::uint64_t>(
        from.volume_path.empty() ? before_->record.usage.inodes + after_->record.usage.inodes : 0);
    const OnEntries show = [&](std::uint64_t done) {
      if (done % 256 == 0) progress_.show("comparing", done, done <= total ? total : 0);
      return Result<void>();
    };
    ETCFS_TRY(auto changes,
              compare_trees(reader_.device(), {*before_->manifest, before_->root, before_->record},
                            {*after_->manifest, after_->root, after_->record}, show));
    ETCFS_CHECK(reader_.check_not_removed());
    return changes;
  }

  Result<const dump::OpenSnapshot*> open_end(const std::string& first, const std::string& end) {
    if (const auto live = resolve_volume(end); live && end.find('/') != std::string::npos) {
      ETCFS_CHECK(check_mount(live->mountpoint));
      return open_present(live->volume.id);
    }
    ETCFS_TRY(const SnapshotPlace to, resolve_related(first, end));
    ETCFS_CHECK(check_mount(to.mountpoint));
    return reader_.open(to.snapshot, to.volume_path);
  }

  Result<void> check_mount(const std::string& mountpoint) const {
    if (mountpoint == client_->mountpoint()) return {};
    return invalid("both paths must be on the same mount");
  }

  // The snapshot lasts as long as the client.
  Result<const dump::OpenSnapshot*> open_present(VolumeId lineage) {
    ETCFS_TRY(const VolumeId volume, reader_.catalog().current_number(lineage));
    const meta::ControlRequest request{
        .operation = meta::ControlOperation::kCreateSnapshot,
        .name = fmt::format("diff-{:016x}", rt::Runtime::current().random()),
        .volume = volume,
        .temporary = true};
    const meta::ControlReply reply = call_with_progress(*client_, request, progress_);
    if (reply.error == ENOENT)
      return invalid("the volume has been removed: name a second snapshot");
    if (reply.error != 0) return invalid(error_text(request, reply));
    to_present_ = true;
    return reader_.open(reply.snapshots.at(0));
  }

  void print_json(const std::vector<PathChange>& changes) const {
    constexpr std::array kKinds{"removed", "added", "modified", "renamed"};
    Json json;
    json.begin_object().field("from", before_->record.name);
    to_present_ ? json.null_field("to") : json.field("to", after_->record.name);
    json.begin_array("changes");
    for (const PathChange& change : changes) {
      json.begin_object().field("change", kKinds.at(change.kind)).field("path", change.path);
      json.field("type", file_type_name(change.type));
      if (change.kind == PathChange::kRenamed)
        json.field("old_path", change.old_path).field("modified", change.modified);
      json.end();
    }
    context_.out << json.end().end().text();
  }

  const std::string& device_;
  const Context& context_;
  Progress progress_{context_.err};
  std::optional<volume::Client> client_;
  dump::SnapshotReader reader_{context_};
  const dump::OpenSnapshot *before_ = nullptr, *after_ = nullptr;
  bool to_present_ = false;
};

int run_diff(const std::string& device, const Context& context) {
  const std::vector<std::string>& words = context.common.operands;
  const auto directory = resolve_directory(words[0]);
  if (!directory) return context.fail(directory.message());
  const auto volume = resolve_volume(words[0]);
  if (!volume && !meta::in_snapshots(directory->ino)) return context.fail(volume.message());
  if (words.size() == (volume ? 1U : 3U))
    return context.fail(
        "pass SNAPSHOT_PATH [TO], or VOLUME_PATH FROM [TO] (see etcfsctl snapshot diff --help)",
        kUsage);
  return DiffCommand(device, context).run(volume.has_value());
}

}  // namespace
}  // namespace etcfs::ctl::diff

namespace etcfs::ctl {

Verb snapshot_diff_verb() {
  const auto device = std::make_shared<std::string>();
  return {
      .name = "diff",
      .help = "List the paths that have changed since a snapshot",
      .options = {dump::device_option(*device)},
      .positionals = {{.name = "PATH",
                       .help = "The snapshot or backup to start from, or a volume",
                       .selects_mount = true},
                      {"FROM", "Only after a volume: its snapshot to start from",
                       /*optional=*/true},
                      {"TO", "A snapshot's name or path, or a volume (default: the present state)",
                       /*optional=*/true}},
      .run = [device](const Context& context) { return diff::run_diff(*device, context); }};
}

}  // namespace etcfs::ctl
