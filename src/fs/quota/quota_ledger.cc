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
  Amount& usage = account(volume)->usage;
  usage = usage + change;
  // Only damaged records put inodes of two volumes into one directory. The next change stores the
  // other usage.
  changed_ = volume;
}

void QuotaLedger::inode_changed(Ino ino, const Change<InodeSummary>& change) {
  if (change.after && !change.before) add(change.after->volume, {.inodes = 1});
  if (change.before && !change.after) add(change.before->volume, {.inodes = -1});
  if (next_) next_->inode_changed(ino, change);
}

void QuotaLedger::entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) {
  if (next_) next_->entry_changed(directory, name, target);
}

void QuotaLedger::blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) {
  add(file.rec.volume, {.blocks = blocks_in(mapped) - blocks_in(unmapped)});
  if (next_) next_->blocks_changed(file, mapped, unmapped);
}

void QuotaLedger::committing(meta::Step& step) {
  if (const VolumeId volume = std::exchange(changed_, {}); volume != VolumeId{})
    step.put(keys_.usage(volume, guard_.node(), guard_.epoch()),
             meta::encode(account(volume)->usage));
  if (next_) next_->committing(step);
}

}  // namespace etcfs::fs
