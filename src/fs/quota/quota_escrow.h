// QuotaEscrow: divides the limits of volumes and of their owners among the nodes
// (docs/architecture/volumes.md).
#pragma once

#include <set>

#include "block/space.h"
#include "fs/quota/quota_ledger.h"
#include "fs/quota/quota_state.h"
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

  // Before the first change: learns which volumes count their owners.
  Result<void> load_marks();
  // For a process that continues an epoch: loads its accounts, before the first change.
  Result<void> resume();
  // The background fiber, which answers recalls and announces frees.
  void run();

  // Returns once the ledger has room for `more`, which lasts until the caller blocks, and knows the
  // overwrite mode. kQuota if the quota has no room. kStale if its volume no longer exists.
  Result<void> obtain(const QuotaId& id, Amount more);
  Result<void> obtain_all(const QuotaScope& scope, Amount more,
                          std::int64_t owned = 0);  // the same for each of them
  // After kQuota, for stores through a mapping that the program has made already. They may exceed
  // each limit of blocks by kOverdraftBytes.
  static constexpr std::uint64_t kOverdraftBytes = 8 * kMiB;
  bool may_overdraw(const QuotaScope& scope, Amount more, Time deadline);
  // Has the allowance stored, and waits for that briefly and at most until `deadline`, so that
  // overwrites do not depend on etcd.
  void learn_overwrite_mode(VolumeId volume, Time deadline);
  // Makes all nodes return the allowance that they do not use.
  Result<void> recall(const QuotaId& id);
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
  Result<Usage> usage(const QuotaId& id, Time deadline) const;

 private:
  using State = QuotaState;
  enum class Room { kEnough, kWithOthers, kNone };  // kWithOthers: a recall may help

  Result<State> read_once(const QuotaId& id, Time deadline) const;
  Result<State> read(const QuotaId& id) const;
  // Answers a recall and announces frees if that is due, and raises the ceiling if `more` needs
  // that and the limit permits it.
  Result<Room> update(const QuotaId& id, Amount more);
  Result<void> obtain_one(const QuotaId& id, Amount more);
  Result<void> admit_owner(const QuotaId& id) const;
  Result<void> cover_owners(VolumeId volume);
  Result<void> lower_ceiling(QuotaAccount& account, Revision recall);
  Room room_for(const State& state, const QuotaAccount& account, Amount more) const;
  Result<void> adopt_allowance(const QuotaId& id, QuotaAccount& account);
  Amount raised_ceiling(const State& state, const QuotaAccount& account, Amount more) const;
  meta::Txn store_allowance(const QuotaId& id, const State& state, Amount ceiling, Amount loosened,
                            meta::Overwrite mode) const;
  Result<Revision> run_recall(const QuotaId& id, const GoOn& awaiting_mode = {});
  void on_recall(const meta::WatchEvent& event);
  Result<void> answer(const QuotaId& id);
  void announce(const QuotaId& id);
  void close_if_gone(const QuotaId& id, Reason error);
  // The changes of a fenced epoch are being repeated. They were acknowledged, so no limit applies.
  bool rejoining() const { return d_.space.restoring() && !d_.space.resuming(); }
  std::pair<NodeName, Epoch> self() const { return {d_.guard.node(), d_.guard.epoch()}; }

  const Deps d_;
  const meta::QuotaKeys keys_;
  meta::RecoveringWatch watch_;
  std::set<QuotaId> recalled_;
  std::set<QuotaId> freed_;  // they may have an unannounced free
  std::set<VolumeId> outdated_modes_;
  std::uint64_t frees_ = 0;
  rt::Condition announced_;
};

}  // namespace etcfs::fs
