#include "ctl/dump/snapshot_reader.h"

#include <fmt/format.h>

#include "base/text.h"
#include "block/stamps/device_check.h"
#include "ctl/output.h"
#include "volume/stored_manifest.h"

namespace etcfs::ctl::dump {
namespace {

Result<void> narrow_to_volume(OpenSnapshot& backup, std::string_view path) {
  const Err no_volume = invalid(fmt::format("{} is not a volume in the backup {}", in_quotes(path),
                                            in_quotes(backup.record.name)));
  for (std::string_view rest = path; !rest.empty();) {
    ETCFS_TRY(const auto entry, backup.manifest->entry(backup.root, take_until(rest, '/')));
    if (!entry || !entry->ino.is_directory()) return no_volume;
    backup.root = entry->ino;
  }
  const VolumeId id = backup.root.family();
  ETCFS_TRY(const auto stored,
            backup.manifest->table().find(meta::VolumeKeys(volume::manifest_keys()).volume(id)));
  if (!stored) return no_volume;
  ETCFS_TRY(const meta::Volume volume, meta::decode_volume(*stored));
  if (volume.replica.copy_of != 0)
    return invalid(in_quotes(path) + " is a replica, whose files are not part of a backup");
  backup.record.volume = volume.lineage_of(id);
  backup.record.limit = volume.limit;
  backup.name.id += fmt::format("/{:010x}", id.v);
  return {};
}

}  // namespace

Result<void> SnapshotReader::open_device(std::string path) {
  if (path.empty()) path = context_.common.setting("device");
  if (path.empty()) return invalid("the mount does not name its device: pass --device");
  auto device = block::UringDevice::open(path, {.allow_file = true, .read_only = true});
  if (!device)
    return invalid(fmt::format("cannot open the device {}: {}; --device names another path", path,
                               reason_text(device.error())));
  device_ = std::move(*device);
  ETCFS_TRY(const block::DeviceState state,
            block::read_device_state(context_.kv, context_.keys, *device_, context_.deadline()));
  if (state.verdict() != block::DeviceVerdict::kMatches)
    return invalid(
        fmt::format("device {} {}", path,
                    state.explain(context_.common.fs_name, context_.common.offline_options(path))));
  uuid_ = uuid_text(state.super.uuid);
  return {};
}

Result<const OpenSnapshot*> SnapshotReader::open(const meta::SnapshotInfo& info,
                                                 std::string_view volume_path) {
  OpenSnapshot& snapshot =
      snapshots_.emplace_back(OpenSnapshot{info.id, info.record, info.temporary});
  ETCFS_CHECK(check_not_removed());
  // A filesystem that was restored from a backup may use a snapshot's number again.
  snapshot.name = {fmt::format("{}/{:010x}/{}", uuid_, info.id.v, info.record.created),
                   info.record.name};
  ETCFS_TRY(snapshot.manifest, volume::open_for_scan(catalog(), *device_, info.id, info.record));
  snapshot.root = snapshot.manifest->root();
  if (!volume_path.empty()) ETCFS_CHECK(narrow_to_volume(snapshot, volume_path));
  return &snapshot;
}

Result<void> SnapshotReader::check_not_removed() {
  for (const OpenSnapshot& snapshot : snapshots_) {
    const auto stored = catalog().snapshot(snapshot.id);
    if (!stored && stored.error() != Reason::kNotFound) return stored.error();
    if (stored && !stored->record.removed) continue;
    return invalid(snapshot.temporary
                       ? "the temporary snapshot has ended, as it does when its node is fenced, "
                         "restarted, reloaded or unmounted; run the command again"
                       : fmt::format("snapshot {} was removed while it was being read",
                                     in_quotes(snapshot.record.name)));
  }
  return {};
}

void SnapshotReader::close_all_but_last() {
  while (snapshots_.size() > 1) snapshots_.pop_front();
}

int SnapshotReader::report(const Err& failure) {
  if (failure.has_message()) return context_.fail(failure.message());
  if (failure.reason() == Reason::kIo || failure.reason() == Reason::kMedia)
    return context_.fail("cannot read the device: input/output error");
  if (failure.reason() == Reason::kCorrupt && !snapshots_.empty()) {
    const Result<void> present = check_not_removed();
    if (present) return context_.fail("the snapshot's manifest is damaged; run etcfsctl fsck");
    if (present.failure().has_message()) return context_.fail(present.message());
  }
  return context_.fail_etcd(failure.reason());
}

volume::Catalog SnapshotReader::catalog() const {
  return {context_.kv, context_.keys, [deadline = context_.deadline()]() -> Result<void> {
            return rt::now() < deadline ? Result<void>() : Reason::kTimeout;
          }};
}

Option device_option(std::string& path) {
  return text_option("--device", "PATH", path, "Read snapshots from here (default: the mount's)");
}

}  // namespace etcfs::ctl::dump
