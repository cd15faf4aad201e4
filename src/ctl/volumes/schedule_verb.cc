#include "ctl/volumes/schedule_verb.h"

#include <fmt/format.h>

#include <algorithm>
#include <ctime>

#include "base/text.h"
#include "ctl/volumes/inventory.h"
#include "volume/schedule_rules.h"

namespace etcfs::ctl {
namespace {

struct ScheduleOptions {
  std::optional<std::uint32_t> hourly, daily, weekly;
  bool off = false, dry_run = false;
};

Option period_option(const std::string& name, const std::string& periods,
                     std::optional<std::uint32_t>& count) {
  return {"--" + name, "N",
          "Keep one snapshot for each of the last N " + periods + " (default: unchanged)",
          [&count](const std::string& text) -> Result<void> {
            const auto value = parse_typed_count(text);
            if (!value || *value > meta::kMaxScheduleCount)
              return invalid(fmt::format("{} is not a count from 0 to {}", in_quotes(text),
                                         meta::kMaxScheduleCount));
            count = static_cast<std::uint32_t>(*value);
            return {};
          }};
}

Json& describe_schedule(Json& json, const std::string& path, const meta::VolumeInfo& volume) {
  json.field("id", volume.id.v).field("name", volume.record.name);
  path.empty() ? json.null_field("path") : json.field("path", path);
  for (const meta::SchedulePeriod& period : meta::kSchedulePeriods)
    json.field(period.name, std::uint64_t{volume.record.schedule.*period.count});
  return json;
}

struct ScheduleRow {
  meta::VolumeInfo volume;
  std::uint64_t snapshots = 0;
  std::optional<std::int64_t> newest;
};

void print_schedules(const std::string& mountpoint, const std::vector<ScheduleRow>& rows,
                     bool as_json, std::ostream& out) {
  Table table({"HOURLY", "DAILY", "WEEKLY", "SNAPSHOTS", "NEWEST", "PATH"});
  Json json;
  json.begin_object().begin_array("schedules");
  for (const auto& [volume, snapshots, newest] : rows) {
    const meta::Schedule schedule = volume.record.schedule;
    const std::string path = path_of(mountpoint, volume);
    const std::string time = newest ? utc({.sec = *newest}) : "-";
    describe_schedule(json.begin_object(), path, volume).field("snapshots", snapshots);
    (newest ? json.field("newest", time) : json.null_field("newest")).end();
    table.row({std::to_string(schedule.hourly), std::to_string(schedule.daily),
               std::to_string(schedule.weekly), std::to_string(snapshots), time,
               path.empty() ? volume.record.name : path});
  }
  out << (as_json ? json.end().end().text() : table.text());
}

int show_schedules(const Common& common, std::ostream& out, std::ostream& err) {
  const auto directory = resolve_directory(common.operands[0]);
  if (!directory) return fail(err, directory.message());
  VolumeId only;
  if (directory->ino != kRootIno) {
    const auto found = resolve_volume(common.operands[0]);
    if (!found) return fail(err, found.message());
    only = found->volume.id;
  }
  volume::Client client(directory->mountpoint);
  const auto volumes = list_volumes(client, err, only);
  if (!volumes) return kFailed;
  const auto snapshots = list_snapshots(client, err, {.volume = only, .live_only = true});
  if (!snapshots) return kFailed;
  std::map<VolumeId, std::vector<meta::SnapshotInfo>> scheduled;
  for (const meta::SnapshotInfo& snapshot : *snapshots)
    if (snapshot.record.scheduled_hour != 0) scheduled[snapshot.record.volume].push_back(snapshot);
  std::map<VolumeId, ScheduleRow> taken;
  for (auto& [lineage, own] : scheduled) {
    volume::sort_oldest_first(own);
    taken[lineage].snapshots = own.size();
    taken[lineage].newest = own.back().record.created;
  }
  std::vector<ScheduleRow> rows;
  for (const meta::VolumeInfo& volume : *volumes)
    if (!volume.removing && (only != VolumeId{} || volume.record.schedule.active()))
      rows.emplace_back(taken[volume.record.lineage_of(volume.id)]).volume = volume;
  print_schedules(directory->mountpoint, rows, common.json, out);
  return 0;
}

// What the daemon would reply.
std::optional<meta::ControlReply> preview_schedule(volume::Client& client, meta::VolumeInfo info,
                                                   const meta::ControlRequest& request,
                                                   std::ostream& err) {
  const auto snapshots = list_snapshots(client, err, {.volume = info.id, .live_only = true});
  if (!snapshots) return std::nullopt;
  volume::change_schedule(info.record, request);
  meta::ControlReply reply{.volumes = {info}};
  if (info.record.replica.copy_of != 0) return reply;
  volume::ScheduledSnapshots taken;
  for (const meta::SnapshotInfo& snapshot : *snapshots)
    volume::add_if_scheduled(taken, snapshot.id, snapshot.record);
  const auto hour = static_cast<std::uint64_t>(std::time(nullptr) / 3600);
  if (volume::is_snapshot_due(info.record.schedule, taken, hour)) {
    taken[SnapshotId{}] = {hour};
    reply.snapshots.push_back({.record = {.name = volume::scheduled_name(hour)}});
  }
  const std::vector<SnapshotId> expired = volume::expired_snapshots(info.record.schedule, taken);
  for (const meta::SnapshotInfo& snapshot : *snapshots)
    if (snapshot.record.holds.empty() && std::ranges::count(expired, snapshot.id) > 0)
      reply.snapshots.emplace_back(snapshot).record.removed = true;
  return reply;
}

void report_schedule(const std::string& mountpoint, const meta::ControlReply& reply, bool dry_run,
                     bool as_json, std::ostream& out) {
  const meta::VolumeInfo& volume = reply.volumes.at(0);
  const std::string path = path_of(mountpoint, volume);
  if (as_json) {
    Json json;
    describe_schedule(json.begin_object(), path, volume);
    for (const bool removed : {false, true}) {
      json.begin_array(removed ? "removed_snapshots" : "created_snapshots");
      for (const meta::SnapshotInfo& snapshot : reply.snapshots)
        if (snapshot.record.removed == removed) json.item(snapshot.record.name);
      json.end();
    }
    reply.message.empty() ? json.null_field("problem") : json.field("problem", reply.message);
    out << json.field("dry_run", dry_run).end().text();
    return;
  }
  const std::string name = escape_controls(path.empty() ? volume.record.name : path);
  if (volume.record.schedule.active())
    out << fmt::format("volume {} {} {} snapshots\n", name, dry_run ? "would keep" : "keeps",
                       schedule_text(volume.record.schedule));
  else
    out << fmt::format("volume {} {} no schedule; its snapshots stay\n", name,
                       dry_run ? "would have" : "has");
  for (const meta::SnapshotInfo& snapshot : reply.snapshots) {
    const std::string action = snapshot.record.removed ? "remove" : "create";
    out << (dry_run ? "would " + action : action + 'd') << " snapshot "
        << escape_controls(snapshot.record.name) << '\n';
  }
}

int run_schedule(ScheduleOptions options, const Common& common, std::ostream& out,
                 std::ostream& err) {
  const bool has_count = options.hourly || options.daily || options.weekly;
  if (!has_count && !options.off) return show_schedules(common, out, err);
  if (has_count && options.off) {
    fail(err, "pass either counts or --off (see etcfsctl snapshot schedule --help)");
    return kUsage;
  }
  if (options.off) options.hourly = options.daily = options.weekly = 0;
  const auto found = resolve_volume(common.operands[0]);
  if (!found) return fail(err, found.message());
  volume::Client client(found->mountpoint);
  const meta::ControlRequest request{.operation = meta::ControlOperation::kSetSchedule,
                                     .volume = found->volume.id,
                                     .hourly = options.hourly,
                                     .daily = options.daily,
                                     .weekly = options.weekly};
  const std::optional<meta::ControlReply> reply =
      options.dry_run ? preview_schedule(client, found->volume, request, err)
                      : std::optional(send(client, request, err));
  if (!reply || reply->error != 0) return kFailed;
  report_schedule(found->mountpoint, *reply, options.dry_run, common.json, out);
  return 0;
}

}  // namespace

std::string schedule_text(meta::Schedule schedule) {
  std::string text;
  for (const meta::SchedulePeriod& period : meta::kSchedulePeriods)
    if (const std::uint32_t count = schedule.*period.count)
      text += fmt::format("{}{} {}", text.empty() ? "" : ", ", count, period.name);
  return text;
}

Verb snapshot_schedule_verb() {
  const auto options = std::make_shared<ScheduleOptions>();
  return {
      .name = "schedule",
      .help = "Set which snapshots the filesystem takes and keeps by itself, or show that",
      .options = {period_option("hourly", "hours", options->hourly),
                  period_option("daily", "days", options->daily),
                  period_option("weekly", "weeks", options->weekly),
                  flag_option("--off", options->off, "End the schedule; its snapshots stay"),
                  dry_run_option(options->dry_run)},
      .positionals = {{"VOLUME_PATH", "The volume; or the mount point, to show all schedules"}},
      .run_without_etcd = [options](const Common& common, std::ostream& out, std::ostream& err) {
        return run_schedule(*options, common, out, err);
      }};
}

}  // namespace etcfs::ctl
