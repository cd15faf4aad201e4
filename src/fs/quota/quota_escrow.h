// QuotaEscrow: divides the limits of volumes among the nodes (docs/architecture/volumes.md).
#pragma once

#include <set>

#include "block/space.h"
#include "fs/quota/quota_ledger.h"
#include "fs/store/guarded_writer.h"
#include "fs/store/record_reader.h"
#include "fs/store/store_limits.h"
#include "meta/recovering_watch.h"

namespace etcfs::fs {

class QuotaEscrow {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    block::Space& space;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const GuardedWriter& writer;
    StoreLimits& limits;
    QuotaLedger& ledger;
    meta::Overwrite overwrite = meta::Overwrite::kRedirect;  // of the filesystem
  };
  explicit QuotaEscrow(const Deps& deps);

  QuotaLedger& ledger() { return d_.ledger; }
  // Changes whenever this node frees something that other nodes have yet to learn of.
  std::uint64_t frees() const { return frees_; }
  // The volumes whose record has another overwrite mode than this node applies.
  std::set<VolumeId>& outdated_modes() { return outdated_modes_; }

  // All other functions block.

  // For a process that continues an epoch: loads its accounts, before the first change.
  Result<void> resume();
  // The background fiber, which answers recalls and announces frees.
  void run();

  // Returns once the ledger has room for `more`, which lasts until the caller blocks, and knows the
  // overwrite mode. kQuota if the volume has no room. kStale if it no longer exists.
  Result<void> obtain(VolumeId volume, Amount more);
  // Has the allowance stored, and waits for that briefly and at most until `deadline`, so that
  // overwrites do not depend on etcd.
  void learn_overwrite_mode(VolumeId volume, Time deadline);
  // Makes all nodes return the allowance that they do not use.
  Result<void> recall(VolumeId volume);
  // The same, and also waits until they apply the overwrite mode of the volume's record. While one
  // does not, `go_on` gets its name, and may end the wait with an error.
  using GoOn = std::function<Result<void>(const NodeName&)>;
  Result<void> await_overwrite_mode(VolumeId volume, const GoOn& go_on);
  // Waits until no node refuses a call for lack of what this node has freed since frees() returned
  // `mark`. It gives up after a second, so that deleting does not depend on etcd.
  void await_announcements(std::uint64_t mark);

  struct Usage {
    Amount used, limit;
  };
  // Includes this node's uncommitted changes. Makes one attempt to reach etcd.
  Result<Usage> usage(VolumeId volume, Time deadline) const;

 private:
  struct State;
  enum class Room { kEnough, kWithOthers, kNone };  // kWithOthers: a recall may help

  Result<State> read_once(VolumeId volume, Time deadline) const;
  Result<State> read(VolumeId volume) const;
  // Answers a recall and announces frees if that is due, and raises the ceiling if `more` needs
  // that and the limit permits it.
  Result<Room> update(VolumeId volume, Amount more);
  Result<void> lower_ceiling(QuotaAccount& account, Revision recall);
  Room room_for(const State& state, const QuotaAccount& account, Amount more) const;
  Result<void> adopt_allowance(VolumeId volume, QuotaAccount& account);
  Amount raised_ceiling(const State& state, const QuotaAccount& account, Amount more) const;
  meta::Txn store_allowance(VolumeId volume, const State& state, Amount ceiling, Amount loosened,
                            meta::Overwrite mode) const;
  Result<Revision> run_recall(VolumeId volume, const GoOn& awaiting_mode = {});
  void on_recall(const meta::WatchEvent& event);
  Result<void> answer(VolumeId volume);
  void announce(VolumeId volume);
  // The changes of a fenced epoch are being repeated. They were acknowledged, so no limit applies.
  bool rejoining() const { return d_.space.restoring() && !d_.space.resuming(); }
  std::pair<NodeName, Epoch> self() const { return {d_.guard.node(), d_.guard.epoch()}; }

  const Deps d_;
  const meta::VolumeKeys keys_;
  meta::RecoveringWatch watch_;
  std::set<VolumeId> recalled_;
  std::set<VolumeId> freed_;  // they may have an unannounced free
  std::set<VolumeId> outdated_modes_;
  std::uint64_t frees_ = 0;
  rt::Condition announced_;
};

}  // namespace etcfs::fs
