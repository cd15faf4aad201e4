#include "fs/quota/quota_ledger.h"

namespace etcfs::fs {
namespace {

std::int64_t blocks_in(BlockRanges ranges) {
  std::uint64_t blocks = 0;
  for (const block::DeviceRange range : ranges) blocks += range.blocks;
  return static_cast<std::int64_t>(blocks);
}

}  // namespace

const std::shared_ptr<QuotaAccount>& QuotaLedger::account(VolumeId volume) {
  std::shared_ptr<QuotaAccount>& account = accounts_[volume];
  if (!account) account = std::make_shared<QuotaAccount>();
  return account;
}

void QuotaLedger::add(VolumeId volume, Amount change) {
  if (volume == VolumeId{} || change == Amount{}) return;
  QuotaAccount& changed = *account(volume);
  changed.usage = changed.usage + change;
  if (change.blocks < 0 || change.inodes < 0 || change.metadata < 0) report_free(volume, changed);
  // Only damaged records put inodes of two volumes into one directory. The next change stores the
  // other usage.
  changed_ = volume;
}

void QuotaLedger::add_delayed(VolumeId volume, std::int64_t blocks) {
  if (volume == VolumeId{} || blocks == 0) return;
  QuotaAccount& changed = *account(volume);
  changed.delayed += blocks;
  if (blocks < 0) report_free(volume, changed);
}

void QuotaLedger::expect_free(VolumeId volume, Amount resources) {
  if (volume == VolumeId{}) return;
  QuotaAccount& changed = *account(volume);
  for (const meta::Resource part : meta::kResources)
    if (resources.*part != 0) changed.freeing.*part = changed.tight.*part;
  report_free(volume, changed);
}

void QuotaLedger::report_free(VolumeId volume, const QuotaAccount& account) const {
  if (on_free_ && account.unannounced() != Amount{}) on_free_(volume);
}

void QuotaLedger::inode_changed(Ino ino, const Change<InodeSummary>& change) {
  const auto usage_of = [](const std::optional<InodeSummary>& inode) {
    return inode ? Amount{.inodes = 1, .metadata = inode->metadata} : Amount{};
  };
  if (const auto& inode = change.after ? change.after : change.before)
    add(inode->volume, usage_of(change.after) - usage_of(change.before));
  if (next_) next_->inode_changed(ino, change);
}

void QuotaLedger::entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) {
  if (next_) next_->entry_changed(directory, name, target);
}

void QuotaLedger::blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) {
  add(file.rec().volume, {.blocks = blocks_in(mapped) - blocks_in(unmapped)});
  if (next_) next_->blocks_changed(file, mapped, unmapped);
}

void QuotaLedger::metadata_changed(VolumeId volume, std::int64_t bytes) {
  add(volume, {.metadata = bytes});
  if (next_) next_->metadata_changed(volume, bytes);
}

void QuotaLedger::committing(meta::Step& step) {
  if (const VolumeId volume = std::exchange(changed_, {}); volume != VolumeId{}) {
    QuotaAccount& changed = *account(volume);
    if (std::exchange(changed.appended, changed.usage) != changed.usage)
      step.put(keys_.usage(volume, guard_.node(), guard_.epoch()), meta::encode(changed.usage));
  }
  if (next_) next_->committing(step);
}

}  // namespace etcfs::fs
