// What the verbs for volumes, snapshots, dumps and backups share: resolving their paths, sending
// requests to a mount, and printing the results. Everything here must run in a fiber.
#pragma once

#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/result.h"
#include "ctl/fsck/progress_bar.h"
#include "ctl/output.h"
#include "ctl/progress/waiting.h"
#include "ctl/verb.h"
#include "volume/client.h"

namespace etcfs::ctl {

// Prints "etcfsctl: <message>" and returns kFailed.
int fail(std::ostream& err, std::string_view message);

// In these three, `mountpoint` shows the root of the filesystem, as volume::Client requires. It
// need not be the mount that holds the path.
struct MountedDirectory {
  std::string mountpoint;
  Ino ino;
};
struct MountedVolume {
  std::string mountpoint;
  meta::VolumeInfo volume;
};
struct MountedSnapshot {
  std::string mountpoint;
  meta::SnapshotInfo snapshot;
};

Result<MountedDirectory> resolve_directory(const std::string& path);
// `path` must be the root directory of a volume.
Result<MountedVolume> resolve_volume(const std::string& path);
// `path` must lead to VOLUME_PATH/.snapshots/NAME.
Result<MountedSnapshot> resolve_snapshot(const std::string& path);

// The directory and the last component of `path`. A symbolic link at its end is not followed.
std::pair<std::string, std::string> split_name(const std::string& path);

// A progress bar on `err` that is drawn only if standard error is a terminal. A phase that
// begins with volume::kWaitingFor is reported in any case if it lasts.
class Progress {
 public:
  explicit Progress(std::ostream& err);
  Progress(const Progress&) = delete;
  ~Progress() { clear(); }

  // With a `total` of 0, only the count is shown.
  void show(std::string_view phase, std::uint64_t done, std::uint64_t total);
  void clear() { bar_.clear(); }

 private:
  ProgressBar bar_;
  const bool visible_;
  Waiting waiting_;
  std::string working_phase_;
  std::uint64_t done_ = 0;
};

bool is_device_full(const meta::ControlReply& reply);
// The message of a failed request, with the next step where the reply does not imply one.
std::string error_text(const meta::ControlRequest& request, const meta::ControlReply& reply);

meta::ControlReply call_with_progress(volume::Client& client, const meta::ControlRequest& request,
                                      Progress& progress);
// Shows the request's progress. If the reply has an error, this has printed it through fail().
meta::ControlReply send(volume::Client& client, const meta::ControlRequest& request,
                        std::ostream& err);

// The values of --size, --inodes, --metadata, --overwrite and --cluster-size, as in
// meta::ControlRequest.
struct Limits {
  std::optional<std::uint64_t> max_blocks, max_inodes, max_metadata;
  std::optional<meta::Overwrite> overwrite;
  std::uint32_t cluster_blocks = 0;
  std::optional<std::uint64_t> min_keep, receive_blocks;  // see meta::CopySettings
  std::string lacks_unit;  // the option, if its size is so small that this looks like a slip
};
Option if_unused_option(bool& value);
void note_untested_use(bool if_unused, std::ostream& err);  // in a dry run
Option cluster_option(Limits& limits, const std::string& default_text = "256K");
Option overwrite_option(Limits& limits, const std::string& default_text = "as set by mkfs");
// `limits` must live as long as the verb. The defaults appear in the help.
std::vector<Option> limit_options(Limits& limits, const std::string& default_text,
                                  const std::string& metadata_default = "auto");
std::vector<Option> copy_options(Limits& limits);  // --min-keep and --receive-limit
void warn_about_units(std::ostream& err, const Limits& limits);
// Warns of that, and if the volume exceeds a limit or has not got one of the requested `limits`.
void warn_about_limits(std::ostream& err, const Limits& limits, const meta::VolumeInfo& volume);

std::string copy_settings_text(const meta::CopySettings& copy);
std::string size_text(std::int64_t blocks);
std::uint64_t cluster_bytes(const meta::VolumeInfo& volume);  // 0 if none are in effect
std::string metadata_text(const meta::VolumeInfo& volume);    // the usage, and the limit if any

// Add the fields of `volume list --json` and `snapshot list --json` to the open object.
void add_fields(Json& json, const meta::VolumeInfo& volume);
void add_fields(Json& json, const meta::SnapshotInfo& snapshot);

// Prints the warning that a successful reply may have.
void print_warning(std::ostream& err, const meta::ControlReply& reply);

}  // namespace etcfs::ctl
