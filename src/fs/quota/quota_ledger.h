// QuotaLedger: what this epoch has added to each volume, and how much more it may add
// (docs/architecture/volumes.md). It adds the usage to each transaction that changes it. Volume 0
// has no account and no limit. No member blocks.
#pragma once

#include <algorithm>
#include <functional>
#include <map>
#include <memory>
#include <set>

#include "fs/quota/volume_overwrite.h"
#include "fs/store/transaction.h"
#include "meta/guard.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::fs {

using meta::Amount;

inline constexpr Amount kAllResources{1, 1, 1};  // as a set: its members are those that are not 0

// The metadata that stores through mappings may add before a node reads the volume's usage again.
inline constexpr std::int64_t kMappedCredit = 256 * kKiB;

struct QuotaAccount {
  Amount usage;              // as of the last appended step
  Amount appended;           // the value that the steps have given to the usage key
  std::int64_t delayed = 0;  // accepted blocks that have no extent yet; an upper bound
  Amount ceiling;            // never above the allowance in etcd, or the usage of metadata
  std::int64_t mapped_ceiling = kMappedCredit;  // of the metadata, for mapped overwrites
  VolumeOverwrite overwrite;

  // Two sets of resources. Other nodes may rely on this one having none to spare of those that are
  // `tight`. Of these, `freeing` has the ones that a truncate or deletion is about to free.
  Amount tight = kAllResources, freeing;

  // QuotaEscrow's state.
  rt::Mutex updating;
  Revision answered;      // the last recall for which the ceiling was lowered
  bool unstored = false;  // the allowance must be stored again, as the reply to that recall
  Time recalled_at{}, mode_awaited_until{};
  Revision drained;  // the first recall of the last round that has ended in a refusal

  Amount charged() const { return usage + Amount{.blocks = delayed}; }
  bool lacks(meta::Resource part, Amount more) const {
    return more.*part > 0 && charged().*part + more.*part > ceiling.*part;
  }
  bool fits(Amount more) const {
    return std::ranges::none_of(meta::kResources, [&](auto part) { return lacks(part, more); });
  }
  // The set of resources of which this node has yet to tell the others that it has room.
  Amount unannounced() const {
    Amount due;
    for (const meta::Resource part : meta::kResources)
      due.*part = tight.*part != 0 && (freeing.*part != 0 || charged().*part < ceiling.*part);
    return due;
  }
};

class QuotaLedger final : public RecordObserver {
 public:
  using Accounts = std::map<VolumeId, std::shared_ptr<QuotaAccount>>;

  // `next` receives every change as well, and may be null.
  QuotaLedger(const meta::Keys& keys, const meta::Guard& guard, RecordObserver* next)
      : keys_(keys), guard_(guard), next_(next) {}

  const Accounts& accounts() const { return accounts_; }
  const std::shared_ptr<QuotaAccount>& account(VolumeId volume);  // created on demand
  void close(VolumeId volume) {
    accounts_.erase(volume);
    removed_.erase(volume);
  }

  // Nothing fits into a removed volume.
  void mark_removed(VolumeId volume) { removed_.insert(volume); }
  bool is_removed(VolumeId volume) const { return removed_.contains(volume); }

  bool fits(VolumeId volume, Amount more) {
    return volume == VolumeId{} || (!is_removed(volume) && account(volume)->fits(more));
  }
  // A store through a mapping cannot be refused in time, so it may split extents until the volume
  // has twice its metadata limit.
  bool admits_mapped_overwrite(VolumeId volume) {
    const QuotaAccount& of_volume = *account(volume);
    return of_volume.usage.metadata < of_volume.mapped_ceiling;
  }
  VolumeOverwrite overwrite(VolumeId volume) const {
    const auto found = accounts_.find(volume);
    return found == accounts_.end() ? VolumeOverwrite{} : found->second->overwrite;
  }
  void add_delayed(VolumeId volume, std::int64_t blocks);
  // A truncate or deletion will free some of each resource in the set, in a later step.
  void expect_free(VolumeId volume, Amount resources);
  void expect_deletion(const InodeState& inode) {
    const bool has_blocks =
        inode.size() > 0 || !inode.rec().extents.empty() || inode.rec().external_extents;
    expect_free(inode.rec().volume, {has_blocks, 1, 1});
  }

  // Receives each volume that may have an unannounced() free, possibly in the middle of a
  // transaction. It must not block.
  void on_free(std::function<void(VolumeId)> handler) { on_free_ = std::move(handler); }

  void inode_changed(Ino ino, const Change<InodeSummary>& change) override;
  void entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) override;
  void blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) override;
  void metadata_changed(VolumeId volume, std::int64_t bytes) override;
  void committing(meta::Step& step) override;

 private:
  void add(VolumeId volume, Amount change);
  void report_free(VolumeId volume, const QuotaAccount& account) const;

  const meta::VolumeKeys keys_;
  const meta::Guard& guard_;
  RecordObserver* const next_;
  std::function<void(VolumeId)> on_free_;
  Accounts accounts_;
  std::set<VolumeId> removed_;
  VolumeId changed_;  // by the open transaction, which stays within one volume
};

}  // namespace etcfs::fs
