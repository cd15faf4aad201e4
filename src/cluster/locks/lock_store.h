// The lock service's only access to etcd: the keys under lock/ and want/, their encoding, and every
// transaction on them. Each write compares this node's epoch.
#pragma once

#include <functional>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <unordered_set>
#include <vector>

#include "cluster/lock_client.h"
#include "cluster/locks/handoff_policy.h"
#include "cluster/membership.h"
#include "meta/paged_range.h"
#include "meta/recovering_watch.h"
#include "meta/txn_batcher.h"

namespace etcfs::cluster::locks {

class LockStore {
 public:
  // A write of the main record. The same transaction reads what `target` adds to `held`.
  struct Claim {
    Family family;
    LockModes held, target;
    std::set<Serial> grants;     // deleted, because the record replaces them
    bool keeps_request = false;  // the node goes on waiting for more, at its place in the queue
  };

  struct Reply {
    enum class Kind {
      kFailed,    // refused, fenced or of unknown outcome
      kObserved,  // the record was not written; `view` is set
      kClaimed,   // the record was written
    };
    Kind kind = Kind::kFailed;
    Revision at;
    Nanos latency{};
    FamilyView view;  // an unreadable value counts as X on everything
    GrantData data;
  };

  struct StoredRecord {
    std::string key;
    RecordId id;
    std::optional<Record> record;  // empty if unreadable
  };
  struct AllRequests {
    std::map<Family, Requests> families;
    Revision at;
  };
  using Watch = meta::RecoveringWatch;

  // `on_fenced` is called when a reply shows that this node's epoch has ended.
  LockStore(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, Membership& membership,
            const GrantLoader& loader, std::int64_t load_limit, std::size_t txn_ops,
            std::function<void()> on_fenced);

  const HolderId& self() const { return self_; }
  // True once a write had an unknown outcome. etcd may apply it at any later time.
  bool is_suspect(Family family) const { return suspects_.contains(family); }
  void mark_suspect(Family family) { suspects_.insert(family); }
  // False while the node has no etcd lease to attach a request to.
  bool can_request() const { return membership_.lease() != 0; }

  // Direct transactions and reads. They block and bypass the commit stream.

  // Claims the family if it has no record or request newer than `since`, or else stores `fallback`.
  Reply claim_if_uncontended(const Claim& claim, Revision since,
                             const std::optional<Request>& fallback);
  // Claims the family if it has no record newer than `read_at`. Also deletes this node's request
  // and the `stale` records.
  Reply claim_if_unchanged(const Claim& claim, Revision read_at, std::span<const RecordId> stale);
  // In one transaction, claims each family that has no record or request. Returns those claimed.
  Result<std::map<Family, Reply>> claim_unused(std::span<const Claim> claims);
  // Reads the view and what `expected` adds to `held`, at `not_before` or later (0: the newest).
  Reply read(Family family, const LockModes& held, const LockModes& expected, Revision not_before);
  Reply send_request(Family family, const Request& request);
  // Deletes this node's request. Returns the number of grants stored for this node, if known.
  std::optional<std::size_t> withdraw_request(Family family);
  void delete_request_if_unchanged(Family family, Revision modified);
  // Unconditional, so only for keys of ended epochs. Returns false on failure.
  bool delete_keys(std::span<const std::string> stale_keys);

  // This node's records. The first makes one attempt and checks the epoch; the second retries.
  Result<std::vector<StoredRecord>> read_own_records(Family family);
  Result<LockModes> read_own_modes(Family family);
  // A scan over the records of all families.
  meta::PagedRange begin_scan() const;
  Result<std::vector<StoredRecord>> read_page(meta::PagedRange& scan);
  // The key must be that of a StoredRecord.
  Family family_of(const std::string& key) const { return keys_.parse_lock(key)->family; }
  Result<AllRequests> read_all_requests(Time deadline);

  // The caller starts it after the revision of read_all_requests().
  Watch request_watch(std::function<void(const RequestChange&)> on_change, Watch::OnStale on_stale);
  // Starts at the current revision. Each batch says up to which revision it is complete.
  Result<std::unique_ptr<Watch>> watch_records(
      Family family, std::function<void(std::vector<RecordChange>, Revision)> on_batch,
      Watch::OnStale on_stale);

  // Additions to a step of the commit stream. Empty modes or marks delete their key.

  void stage_record(meta::Step& step, Family family, const LockModes& modes,
                    std::span<const Serial> replaced_grants) const;
  void stage_borrowers_record(meta::Step& step, Family family, const LockModes& claimed) const;
  // Deletes this node's request, and the grants with these serial numbers.
  void stage_withdrawal(meta::Step& step, Family family, std::span<const Serial> grants) const;
  void stage_marks(meta::Step& step, Family family, const FileModes& marks) const;
  void stage_request(meta::Step& step, Family family, const Request& request) const;
  // Replaces the request with a grant if it is unchanged. A node that has deleted its request can
  // thus rely on getting no grant afterwards. A guarded grant also requires that the family has no
  // records but the receiver's up to Request::basis, and this node's main record, marks and
  // `own_grants`.
  void stage_grant(meta::Step& step, Family family, const Grant& grant, std::string note = {},
                   std::span<const Serial> own_grants = {}) const;
  // Takes effect only if the query is unchanged.
  void stage_answer(meta::Step& step, Family family, const HolderId& requester,
                    const Request& query, std::string answer) const;

  std::string request_key(Family family, const HolderId& requester) const;

 private:
  // Where the loader's reads are among the operations of a transaction.
  struct Loads {
    std::size_t first = 0;
    std::vector<int> tags;
    GrantData extract(std::vector<meta::OpReply>& replies) const;
  };

  std::string record_key(Family family, const RecordId& id) const;
  meta::PutOp put_request(Family family, const Request& request) const;
  Loads add_loads(std::vector<meta::KvOp>& ops, Family family, const LockModes& held,
                  const LockModes& target) const;
  Loads add_claim(std::vector<meta::KvOp>& ops, const Claim& claim) const;
  void add_view_reads(std::vector<meta::KvOp>& ops, Family family) const;
  void add_guard(meta::Txn& txn, Family family, const Grant& grant,
                 std::span<const Serial> own_grants) const;

  meta::TxnOutcome send(const meta::Txn& txn);
  // For a family in RecordState::kAcquiring, which has no other transaction in flight.
  meta::TxnOutcome send_batched(meta::Txn txn);
  Reply send_claim(Family family, meta::Txn txn, const Loads& loads);
  Reply fail(const meta::TxnOutcome& outcome, std::optional<Family> written);
  bool check_epoch(const meta::TxnReply& reply, std::size_t position);
  Reply decode_view(const meta::TxnReply& reply, std::size_t first);
  std::vector<StoredRecord> decode_records(const meta::RangeReply& reply) const;

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const meta::Guard& guard_;
  Membership& membership_;
  const GrantLoader& loader_;
  const std::int64_t load_limit_;
  const std::function<void()> on_fenced_;
  const HolderId self_;
  meta::TxnBatcher batcher_;
  std::unordered_set<Family> suspects_;
  bool refusal_logged_ = false;
};

}  // namespace etcfs::cluster::locks
