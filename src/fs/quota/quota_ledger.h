// QuotaLedger: what this epoch has added to each quota, and how much more it may add
// (docs/architecture/volumes.md). It adds the usage to each transaction that changes it. Volume 0
// has no account and no limit. Owners have accounts only in the volumes that count them. No member
// blocks.
#pragma once

#include <algorithm>
#include <functional>
#include <map>
#include <memory>
#include <ranges>
#include <set>
#include <unordered_map>

#include "fs/quota/volume_overwrite.h"
#include "fs/store/transaction.h"
#include "meta/guard.h"
#include "meta/schema/quota_keys.h"

namespace etcfs::fs {

using meta::Amount;
using meta::QuotaId;

inline constexpr Amount kAllResources{1, 1, 1};  // as a set: its members are those that are not 0

// The metadata that stores through mappings may add before a node reads the volume's usage again.
inline constexpr std::int64_t kMappedCredit = 256 * kKiB;

// The quotas that an inode and its blocks are charged to.
struct QuotaScope {
  static QuotaScope of(const meta::Inode& inode) { return {inode.volume, inode.uid, inode.gid}; }
  static QuotaScope of(const InodeSummary& inode) { return {inode.volume, inode.uid, inode.gid}; }
  // An edit of the owner takes effect only at the end of its transaction.
  static QuotaScope of(const InodeState& inode) {
    return inode.stored() ? of(*inode.stored()) : of(inode.rec());
  }
  std::array<QuotaId, 2> owners() const {
    const auto [user, group] = meta::owners_of(uid, gid);
    return {QuotaId(volume, user), QuotaId(volume, group)};
  }

  VolumeId volume;
  std::uint32_t uid = 0, gid = 0;
};

// Owners count metadata in their own way: see meta::owned_metadata().
inline Amount owner_part(Amount amount, std::int64_t owned) {
  return {amount.blocks, amount.inodes, owned};
}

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
  using Accounts = std::map<QuotaId, std::shared_ptr<QuotaAccount>>;
  using MappedBlocks = std::uint64_t (*)(const InodeState&);  // in extents, which are loaded

  // `next` receives every change as well, and may be null.
  QuotaLedger(const meta::Keys& keys, const meta::Guard& guard, RecordObserver* next,
              MappedBlocks mapped_blocks)
      : keys_(keys), guard_(guard), next_(next), mapped_blocks_(mapped_blocks) {}

  const Accounts& accounts() const { return accounts_; }
  const std::shared_ptr<QuotaAccount>& account(const QuotaId& id);  // created on demand
  std::shared_ptr<QuotaAccount> find(const QuotaId& id) const;      // null if there is none
  auto owner_accounts(VolumeId volume) const {
    return std::ranges::subrange(accounts_.upper_bound(volume),
                                 accounts_.lower_bound(VolumeId{volume.v + 1}));
  }
  void close(VolumeId volume);  // with its owners

  // Starts or stops counting the owners of a volume, unless a later revision has decided that.
  void count_owners(VolumeId volume, meta::OwnerCounting how, Revision as_of);
  bool counts_owners(VolumeId volume) const {
    const auto found = counting_.find(volume);
    return found != counting_.end() && found->second.on;
  }
  bool counts_any_owners() const { return !counting_.empty(); }  // or has done so
  // What a change of its owner would move. Its extents must be loaded.
  Amount charge_of(const InodeState& inode) const;

  // Nothing fits into a removed volume.
  void mark_removed(VolumeId volume) { removed_.insert(volume); }
  bool is_removed(VolumeId volume) const { return removed_.contains(volume); }

  bool fits(VolumeId volume, Amount more) {
    return volume == VolumeId{} || (!is_removed(volume) && account(volume)->fits(more));
  }
  // The first of the scope's quotas that has no room for `more`, or for the `owned` metadata.
  std::optional<QuotaId> lacking(const QuotaScope& scope, Amount more, std::int64_t owned = 0);
  bool owner_fits(const QuotaId& id, Amount more) const;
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
  void add_delayed(const QuotaId& id, std::int64_t blocks);
  void add_delayed(const InodeState& file, std::int64_t blocks);
  // A truncate or deletion will free some of each resource in the set, in a later step.
  void expect_free(const QuotaId& id, Amount resources);
  void expect_free(const InodeState& inode, Amount resources);
  void expect_deletion(const InodeState& inode) {
    const bool has_blocks =
        inode.size() > 0 || !inode.rec().extents.empty() || inode.rec().external_extents;
    expect_free(inode, {has_blocks, 1, 1});
  }

  // Receives each quota that may have an unannounced() free, possibly in the middle of a
  // transaction. It must not block.
  void on_free(std::function<void(const QuotaId&)> handler) { on_free_ = std::move(handler); }

  void inode_changed(Ino ino, const Change<InodeSummary>& change) override;
  void owner_changed(const InodeState& inode) override;
  void entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) override;
  void blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) override;
  void metadata_changed(VolumeId volume, std::int64_t bytes) override;
  void committing(meta::Step& step) override;

 private:
  struct Counting {
    bool on = false, metadata = false;
    Revision as_of;
  };
  struct Delayed {
    QuotaScope scope;
    std::int64_t blocks = 0;
  };

  std::int64_t owned_metadata(const std::optional<InodeSummary>& inode) const;
  void add(const QuotaId& id, Amount change);
  void add_to_owners(const QuotaScope& scope, Amount change);
  void report_free(const QuotaId& id, const QuotaAccount& account) const;
  void close_owners(VolumeId volume);

  const meta::QuotaKeys keys_;
  const meta::Guard& guard_;
  RecordObserver* const next_;
  const MappedBlocks mapped_blocks_;
  std::function<void(const QuotaId&)> on_free_;
  Accounts accounts_;
  std::set<VolumeId> removed_;
  std::map<VolumeId, Counting> counting_;
  // By file, in every volume: the counting may start, and the owner may change, at any time.
  std::unordered_map<Ino, Delayed> delayed_;
  VolumeId changed_;                     // by the open transaction, which stays within one volume
  std::vector<QuotaId> changed_owners_;  // likewise
};

}  // namespace etcfs::fs
