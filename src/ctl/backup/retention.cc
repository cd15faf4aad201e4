#include "ctl/backup/retention.h"

#include <fmt/format.h>

#include <cstring>

#include "ctl/volumes/common.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::ctl::backup {

int Retention::load() {
  const auto listed = send(client_, {.operation = meta::ControlOperation::kListSnapshots}, c_.err);
  if (listed.error != 0) return kFailed;
  const std::string prefix = c_.keys.all("backup");
  const auto keys = c_.kv.range({prefix, meta::prefix_end(prefix)}, {}, c_.deadline());
  if (!keys) return c_.fail_etcd(keys.error());
  backups_.clear();
  existing_.clear();
  complete_.clear();
  for (const auto& info : listed.snapshots) {
    if (info.record.removed) continue;
    existing_.insert(info.id);
    if (info.record.volume == VolumeId{} && info.record.label == kSnapshotLabel && !info.temporary)
      backups_[info.id] = info.record;
  }
  for (const meta::KeyValue& stored : keys->kvs)
    if (const auto key = meta::VolumeKeys(c_.keys).parse(stored.key); key && has(key->snapshot))
      complete_.insert(key->snapshot);
  return 0;
}

bool Retention::would_remove(std::uint64_t keep) const {
  std::uint64_t position = 1;
  for (const SnapshotId id : complete_)
    if (++position > keep && backups_.at(id).holds.empty()) return true;
  return false;
}

int Retention::remove_snapshots(std::uint64_t keep, SnapshotId newest) {
  auto older = backups_.lower_bound(newest);
  for (; older != backups_.end() && keep > 0; ++older) keep -= complete_.count(older->first);
  while (older != backups_.end()) {
    const auto& [id, snapshot] = *older;
    const meta::ControlRequest request{.operation = meta::ControlOperation::kRemoveSnapshot,
                                       .snapshot = id};
    Progress progress(c_.err);
    const auto reply =
        dry_run_
            ? meta::ControlReply{.error = snapshot.holds.empty() ? 0 : reason_errno(Reason::kHeld)}
            : call_with_progress(client_, request, progress);
    progress.clear();
    if (reply.error == reason_errno(Reason::kHeld)) {
      held_.insert(snapshot.name);
      ++older;
      continue;
    }
    if (reply.error != 0 && reply.error != ENOENT)
      return c_.fail(
          fmt::format("cannot remove snapshot {}: {}", snapshot.name, error_text(request, reply)));
    existing_.erase(id);
    complete_.erase(id);
    removed_.insert(*older);
    older = backups_.erase(older);
  }
  return 0;
}

// The file of a restored backup has the uuid from before the restore.
bool Retention::is_obsolete(const Header& other, const Header& newest) const {
  for (const auto& [id, snapshot] : removed_)
    if (snapshot.token_hash == other.snapshot.token_hash) return true;
  return other.super.uuid == newest.super.uuid && other.id > newest.id &&
         !existing_.contains(other.id);
}

int Retention::remove_files(const std::filesystem::path& directory, const Header& newest) {
  std::error_code error;
  for (std::filesystem::directory_iterator entry(directory, error), end; !error && entry != end;
       entry.increment(error)) {
    if (!std::filesystem::is_regular_file(entry->symlink_status(error))) continue;
    const Result<Header> other = header_of(entry->path());
    if (!other || !is_obsolete(*other, newest)) continue;
    if (!dry_run_ && ::unlink(entry->path().c_str()) != 0 && errno != ENOENT)
      return c_.fail(
          fmt::format("cannot remove {}: {}", entry->path().string(), std::strerror(errno)));
    removed_files_.insert(entry->path());
  }
  return error ? c_.fail(directory.string() + ": " + error.message()) : 0;
}

}  // namespace etcfs::ctl::backup
