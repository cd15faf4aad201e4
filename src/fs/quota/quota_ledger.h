// QuotaLedger: what this epoch has added to each volume, and how much more it may add
// (docs/protocol/volumes.md). It adds the usage to each transaction that changes it. Volume 0 has
// no account and no limit. No member blocks.
#pragma once

#include <map>
#include <memory>

#include "fs/store/transaction.h"
#include "meta/guard.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::fs {

using meta::Amount;

struct QuotaAccount {
  Amount usage;              // as of the last appended step
  std::int64_t delayed = 0;  // accepted blocks that have no extent yet; an upper bound
  Amount ceiling;            // never above the allowance in etcd

  // QuotaEscrow's state.
  rt::Mutex updating;
  Revision answered;      // the last recall for which the ceiling was lowered
  bool unstored = false;  // the allowance must be stored again, as the reply to that recall
  Time recalled_at{};

  Amount charged() const { return {usage.blocks + delayed, usage.inodes}; }
  bool fits(Amount more) const {
    const Amount total = charged() + more;
    return (more.blocks == 0 || total.blocks <= ceiling.blocks) &&
           (more.inodes == 0 || total.inodes <= ceiling.inodes);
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
  void close(VolumeId volume) { accounts_.erase(volume); }

  bool fits(VolumeId volume, Amount more) {
    return volume == VolumeId{} || account(volume)->fits(more);
  }
  void add_delayed(VolumeId volume, std::int64_t blocks) {
    if (volume != VolumeId{} && blocks != 0) account(volume)->delayed += blocks;
  }

  void inode_changed(Ino ino, const Change<InodeSummary>& change) override;
  void entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) override;
  void blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) override;
  void committing(meta::Step& step) override;

 private:
  void add(VolumeId volume, Amount change);

  const meta::VolumeKeys keys_;
  const meta::Guard& guard_;
  RecordObserver* const next_;
  Accounts accounts_;
  VolumeId changed_;  // by the open transaction, which stays within one volume
};

}  // namespace etcfs::fs
