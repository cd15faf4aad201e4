#include "fs/snapshots/derived_manifest.h"

#include <sys/stat.h>

#include "block/little_endian.h"
#include "meta/schema/xattrs.h"
#include "rt/pacer.h"
#include "volume/changes/writer.h"
#include "volume/stored_manifest.h"

namespace etcfs::fs {

Result<bool> DerivedManifest::open(const meta::Volume& volume) {
  if (request_.operation != meta::ControlOperation::kReceiveSnapshot) {
    ETCFS_TRY(const auto shown, volume::shown_snapshot(catalog_, request_.volume, volume, at_));
    if (!shown) return false;
    limit_ = shown->record.limit;
    ETCFS_CHECK(open_base(*shown));
    return true;
  }
  ETCFS_CHECK(check_unchanged(volume));
  destination_ = volume;
  limit_ = {static_cast<std::int64_t>(request_.max_blocks.value_or(0)),
            static_cast<std::int64_t>(request_.max_inodes.value_or(0))};
  if (request_.snapshot != SnapshotId{}) {
    const auto base = catalog_.snapshot(request_.snapshot, at_);
    if (!base && base.error() != Reason::kNotFound) return base.error();
    if (!base || base->record.removed || base->record.volume != volume.lineage_of(request_.volume))
      return Err(Reason::kNotFound, "the common snapshot was removed during the transfer");
    ETCFS_CHECK(open_base({request_.snapshot, base->record}));
  }
  ETCFS_CHECK(open_changes());
  // write() reports a table that cannot be read.
  const auto renumbered = changes_->find(volume::kRenumberKey);
  if (numbering_ == 0 || !renumbered || *renumbered) numbering_ = request_.replica->id;
  return true;
}

// A promotion locks the volume's record, and then waits for the intent.
Result<void> DerivedManifest::check_unchanged(const meta::Volume& volume) const {
  if (volume.replica != request_.role)
    return Err(Reason::kBusy, "the volume was promoted or reversed during the transfer");
  ETCFS_TRY(const auto lock,
            catalog_.get(catalog_.keys().job(meta::JobKind::kChange, request_.volume), at_));
  if (lock) return Err(Reason::kBusy, "another command is changing the volume; try again");
  ETCFS_TRY(const auto newest, volume::newest_of_link(catalog_, volume.lineage_of(request_.volume),
                                                      request_.replica->link, at_));
  if ((newest ? newest->id : SnapshotId{}) == request_.newest) return {};
  return Err(Reason::kBusy, "another transfer has changed the replica; try again");
}

Result<void> DerivedManifest::open_base(const meta::SnapshotInfo& base) {
  numbering_ = base.record.numbering;
  ETCFS_TRY(base_, volume::open_for_scan(catalog_, device_, base.id, base.record, at_));
  return {};
}

Result<void> DerivedManifest::for_each_staged(
    const std::function<void(const meta::Extent&)>& visit) const {
  const meta::Keys& keys = catalog_.tree_keys();
  ETCFS_TRY(const auto stored, catalog_.get(keys.inode(request_.data_file), at_));
  if (!stored) return Err(Reason::kNotFound, "the file with the changes has been deleted");
  ETCFS_TRY(const meta::Inode file, meta::decode_inode(stored->value));
  if (!S_ISREG(file.mode) || file.volume != VolumeId{})
    return invalid("the changes must be in a regular file outside any volume");
  const std::string* checkpoint = meta::find_xattr(file, volume::kCheckpointAttribute);
  if (!checkpoint || checkpoint->size() < 8 ||
      block::load_le(*checkpoint, 0) != request_.replica->id)
    return Err(Reason::kBusy, "the file has the changes of another transfer");
  for (const meta::Extent& extent : file.extents) visit(extent);
  if (!file.external_extents) return {};
  const auto visit_record = [&visit](const meta::KeyValue& record) -> Result<void> {
    ETCFS_TRY(const auto extents, meta::decode_extents(record.value));
    for (const meta::Extent& extent : extents) visit(extent);
    return {};
  };
  return catalog_.scan(keys.extents_of(request_.data_file), at_, visit_record);
}

// The file has the table, and from the next block on the data.
Result<void> DerivedManifest::open_changes() {
  const std::uint64_t table_blocks = blocks_of(request_.changes_bytes);
  std::vector<meta::DeviceRange> table{{0, volume::kTokenBlocks}};  // which is never read
  std::uint64_t next = 0;
  ETCFS_CHECK(for_each_staged([&](const meta::Extent& extent) {
    if (extent.unwritten() || extent.file_block != next) return;  // and so for all later ones
    next = extent.file_end();
    const std::uint64_t head =
        std::min(extent.blocks, table_blocks - std::min(table_blocks, extent.file_block));
    if (head > 0) table.push_back({extent.device_block, head});
    if (head < extent.blocks)
      data_.emplace_back(extent.slice(extent.file_block + head, extent.blocks - head)).file_block -=
          table_blocks;
  }));
  auto source = volume::with_read_ahead(volume::manifest_source(device_, std::move(table)),
                                        request_.changes_bytes);
  auto opened = volume::TableReader::open(std::move(source), request_.changes_bytes);
  if (!opened && opened.error() == Reason::kCorrupt) return invalid("the changes are damaged");
  ETCFS_TRY(changes_, std::move(opened));
  return {};
}

Result<block::BlockSet> DerivedManifest::write(volume::ManifestWriter& out,
                                               meta::Snapshot& snapshot, Task& task) {
  const std::uint64_t expected =
      (base_ ? base_->table().records() : 0) + (changes_ ? changes_->records() : 0);
  const auto on_progress = [&](std::uint64_t records) {
    return task.report("writing records", records, std::max(records, expected));
  };
  ETCFS_TRY(const auto stored, catalog_.get(catalog_.tree_keys().super(), at_));
  ETCFS_TRY(const meta::Super super, meta::decode_super(stored ? stored->value : ""));
  const block::ExtentReader reader(device_);
  volume::SumSeparator sums(reader);
  auto applied = volume::apply_changes(
      {base_.get(), changes_.get(), data_, on_progress, super.incompatible_features, &sums}, out);
  for (rt::Pacer pacer; !data_.empty(); pacer.step()) data_.pop_back();
  if (!applied && applied.error() == Reason::kCorrupt)
    return invalid("the resulting files are inconsistent (" + applied.message() +
                   "); run etcfsctl check on both sides");
  if (!applied && applied.error() == Reason::kChecksum)
    return invalid("the staged changes are damaged: " + applied.message());
  if (!applied) return applied.failure();
  ETCFS_CHECK(
      volume::check_receive_limit(destination_, static_cast<std::uint64_t>(applied->usage.blocks)));
  snapshot.usage = applied->usage;
  snapshot.limit = limit_;
  snapshot.numbering = numbering_;
  if (snapshot.metadata_limit == meta::MetadataLimit::kFixed)
    snapshot.metadata_limit = meta::MetadataLimit::kAutomatic;
  return std::move(applied->blocks);
}

}  // namespace etcfs::fs
