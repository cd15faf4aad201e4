#include "fs/quota/quota_ledger.h"

namespace etcfs::fs {
namespace {

std::int64_t blocks_in(BlockRanges ranges) {
  std::uint64_t blocks = 0;
  for (const block::DeviceRange range : ranges) blocks += range.blocks;
  return static_cast<std::int64_t>(blocks);
}

}  // namespace

const std::shared_ptr<QuotaAccount>& QuotaLedger::account(const QuotaId& id) {
  std::shared_ptr<QuotaAccount>& account = accounts_[id];
  if (!account) account = std::make_shared<QuotaAccount>();
  return account;
}

std::shared_ptr<QuotaAccount> QuotaLedger::find(const QuotaId& id) const {
  const auto found = accounts_.find(id);
  return found == accounts_.end() ? nullptr : found->second;
}

void QuotaLedger::close_owners(VolumeId volume) {
  const auto owners = owner_accounts(volume);
  accounts_.erase(owners.begin(), owners.end());
}

void QuotaLedger::close(VolumeId volume) {
  accounts_.erase(volume);
  close_owners(volume);
  removed_.erase(volume);
  counting_.erase(volume);
}

void QuotaLedger::count_owners(VolumeId volume, meta::OwnerCounting how, Revision as_of) {
  Counting& counting = counting_[volume];
  if (as_of < counting.as_of) return;
  counting.as_of = as_of;
  counting.metadata = how == meta::OwnerCounting::kStartWithMetadata;
  const bool on = how != meta::OwnerCounting::kStop;
  if (std::exchange(counting.on, on) == on) return;
  close_owners(volume);
  if (!on) return;
  for (const auto& [ino, file] : delayed_)
    if (file.scope.volume == volume)
      for (const QuotaId& id : file.scope.owners()) account(id)->delayed += file.blocks;
}

std::int64_t QuotaLedger::owned_metadata(const std::optional<InodeSummary>& inode) const {
  const auto found = inode ? counting_.find(inode->volume) : counting_.end();
  if (found == counting_.end() || !found->second.metadata) return 0;
  return meta::owned_metadata(inode->metadata, inode->mode, inode->nlink);
}

Amount QuotaLedger::charge_of(const InodeState& inode) const {
  const auto file = delayed_.find(inode.ino);
  return {.blocks = static_cast<std::int64_t>(mapped_blocks_(inode)) +
                    (file == delayed_.end() ? 0 : file->second.blocks),
          .inodes = 1,
          .metadata = owned_metadata(inode.stored())};
}

bool QuotaLedger::owner_fits(const QuotaId& id, Amount more) const {
  if ((more.blocks <= 0 && more.inodes <= 0 && more.metadata <= 0) || !counts_owners(id.volume))
    return true;
  const auto found = accounts_.find(id);
  return found != accounts_.end() && found->second->fits(more);
}

std::optional<QuotaId> QuotaLedger::lacking(const QuotaScope& scope, Amount more,
                                            std::int64_t owned) {
  if (!fits(scope.volume, more)) return scope.volume;
  if (!counts_owners(scope.volume)) return std::nullopt;
  for (const QuotaId& id : scope.owners())
    if (!owner_fits(id, owner_part(more, owned))) return id;
  return std::nullopt;
}

void QuotaLedger::add(const QuotaId& id, Amount change) {
  if (id.volume == VolumeId{} || change == Amount{}) return;
  QuotaAccount& changed = *account(id);
  changed.usage = changed.usage + change;
  if (change.blocks < 0 || change.inodes < 0 || change.metadata < 0) report_free(id, changed);
  // Only damaged records put inodes of two volumes into one directory. The next change stores the
  // other usage.
  if (id.owner)
    changed_owners_.push_back(id);
  else
    changed_ = id.volume;
}

void QuotaLedger::add_to_owners(const QuotaScope& scope, Amount change) {
  if (!counts_owners(scope.volume)) return;
  for (const QuotaId& id : scope.owners()) add(id, change);
}

void QuotaLedger::add_delayed(const QuotaId& id, std::int64_t blocks) {
  if (id.volume == VolumeId{} || blocks == 0) return;
  QuotaAccount& changed = *account(id);
  changed.delayed += blocks;
  if (blocks < 0) report_free(id, changed);
}

void QuotaLedger::add_delayed(const InodeState& file, std::int64_t blocks) {
  if (file.rec().volume == VolumeId{} || blocks == 0) return;
  const auto entry = delayed_.try_emplace(file.ino, Delayed{QuotaScope::of(file)}).first;
  const QuotaScope scope = entry->second.scope;
  entry->second.blocks += blocks;
  if (entry->second.blocks == 0) delayed_.erase(entry);
  add_delayed(scope.volume, blocks);
  if (!counts_owners(scope.volume)) return;
  for (const QuotaId& id : scope.owners()) add_delayed(id, blocks);
}

void QuotaLedger::expect_free(const QuotaId& id, Amount resources) {
  if (id.volume == VolumeId{}) return;
  QuotaAccount& changed = *account(id);
  for (const meta::Resource part : meta::kResources)
    if (resources.*part != 0) changed.freeing.*part = changed.tight.*part;
  report_free(id, changed);
}

void QuotaLedger::expect_free(const InodeState& inode, Amount resources) {
  const QuotaScope scope = QuotaScope::of(inode);
  expect_free(scope.volume, resources);
  if (!counts_owners(scope.volume)) return;
  for (const QuotaId& id : scope.owners()) expect_free(id, resources);
}

void QuotaLedger::report_free(const QuotaId& id, const QuotaAccount& account) const {
  if (on_free_ && account.unannounced() != Amount{}) on_free_(id);
}

void QuotaLedger::inode_changed(Ino ino, const Change<InodeSummary>& change) {
  const auto usage_of = [](const std::optional<InodeSummary>& inode) {
    return inode ? Amount{.inodes = 1, .metadata = inode->metadata} : Amount{};
  };
  if (const auto& inode = change.after ? change.after : change.before) {
    const Amount growth = usage_of(change.after) - usage_of(change.before);
    add(inode->volume, growth);
    const std::int64_t owned = owned_metadata(change.after) - owned_metadata(change.before);
    if (growth.inodes != 0 || owned != 0)
      add_to_owners(QuotaScope::of(*inode), owner_part(growth, owned));
  }
  if (next_) next_->inode_changed(ino, change);
}

void QuotaLedger::owner_changed(const InodeState& inode) {
  const QuotaScope before = QuotaScope::of(inode), after = QuotaScope::of(inode.rec());
  std::int64_t delayed = 0;
  if (const auto file = delayed_.find(inode.ino); file != delayed_.end()) {
    file->second.scope = after;
    delayed = file->second.blocks;
  }
  if (next_) next_->owner_changed(inode);
  if (!counts_owners(before.volume)) return;
  const Amount usage = charge_of(inode) - Amount{.blocks = delayed};
  const auto givers = before.owners(), receivers = after.owners();
  for (std::size_t i = 0; i < givers.size(); ++i) {
    if (givers.at(i) == receivers.at(i)) continue;
    add(receivers.at(i), usage);
    add_delayed(receivers.at(i), delayed);
    add(givers.at(i), Amount{} - usage);
    add_delayed(givers.at(i), -delayed);
  }
}

void QuotaLedger::entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) {
  if (next_) next_->entry_changed(directory, name, target);
}

void QuotaLedger::blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) {
  const Amount growth{.blocks = blocks_in(mapped) - blocks_in(unmapped)};
  add(file.rec().volume, growth);
  add_to_owners(QuotaScope::of(file), growth);
  if (next_) next_->blocks_changed(file, mapped, unmapped);
}

void QuotaLedger::metadata_changed(VolumeId volume, std::int64_t bytes) {
  add(volume, {.metadata = bytes});
  if (next_) next_->metadata_changed(volume, bytes);
}

void QuotaLedger::committing(meta::Step& step) {
  const auto store = [&](const QuotaId& id) {
    QuotaAccount& changed = *account(id);
    if (std::exchange(changed.appended, changed.usage) != changed.usage)
      step.put(keys_.usage(id, guard_.node(), guard_.epoch()), meta::encode(changed.usage));
  };
  if (const VolumeId volume = std::exchange(changed_, {}); volume != VolumeId{}) store(volume);
  for (const QuotaId& id : changed_owners_) store(id);
  changed_owners_.clear();
  if (next_) next_->committing(step);
}

}  // namespace etcfs::fs
