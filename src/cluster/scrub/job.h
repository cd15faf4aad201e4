// Job: one node's claim on a scrub pass. It makes all etcd requests of the pass, limits their rate
// and stores the progress. Every write compares the node's epoch and the state record, and fails
// with kConflict once the pass was cancelled or taken over. Methods that return a Result block, and
// wait for as long as etcd is away.
#pragma once

#include <functional>

#include "cluster/scrub/options.h"
#include "meta/guard.h"
#include "meta/paged_range.h"
#include "meta/schema/scrub.h"
#include "rt/pacer.h"
#include "rt/rate_limit.h"

namespace etcfs::cluster::scrub {

using Records = std::vector<meta::KeyValue>;

// Operations that a caller may put in one transaction; far below etcd's default limit.
inline constexpr std::size_t kBatch = 16;

inline meta::RangeOp under(const std::string& prefix) { return {prefix, meta::prefix_end(prefix)}; }

// Separates the keys of `family` and later ones from earlier ones, in i/, d/ or x/.
std::string family_bound(const meta::Keys& keys, std::string_view kind, Family family);

class Job {
 public:
  // `state` has a current pass. The first commit() claims it.
  Job(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, const Options& options,
      meta::ScrubState state);

  meta::Kv& kv() { return kv_; }
  const meta::Keys& keys() const { return keys_; }
  meta::ScrubPass& pass() { return pass_; }
  rt::Pacer& pacer() { return pacer_; }
  std::int64_t page_keys() const;

  // Reads never go back in time. They count towards the rate, but only pace() sleeps.
  Result<meta::RangeReply> read(const meta::RangeOp& op, Revision at = {});
  // Reads all ranges at one revision. The reply has their keys in order and the sum of the counts.
  Result<meta::RangeReply> snapshot(const std::vector<meta::RangeOp>& ops);
  // Visits each page at the newest revision, at the pass's rate.
  using Visitor = std::function<Result<void>(const Records& page)>;
  Result<void> sweep(meta::PagedRange pages, const Visitor& visit);
  // The keys of a kind in the families below `end`, or in all if that is 0.
  meta::PagedRange families(std::string_view kind, Family end, meta::RangeOp op = {}) const;

  void charge_read(std::uint64_t bytes);
  Result<void> pace();
  // Work that cannot wait for the rate limit: pace() calls it ten times a second. May be null.
  void set_urgent_work(std::function<Result<void>()> work) { urgent_work_ = std::move(work); }

  void note(const meta::ScrubFact& fact) { facts_.push_back(fact); }
  // Stores the facts if they fill a part of the journal. It counts from the next checkpoint on.
  Result<void> spill_facts();
  // Offers a point at which another node can resume, with all facts noted so far.
  Result<void> checkpoint(meta::ScrubStage stage, std::string cursor);
  Result<void> replay(const std::function<void(const meta::ScrubFact&)>& apply);

  // Stores the pass together with `ops`, and returns how many nested transactions succeeded.
  Result<std::uint64_t> commit(std::vector<meta::KvOp> ops = {});
  Revision committed_at() const { return state_.revision; }
  Result<void> complete();

 private:
  Result<meta::RangeReply> retry(const std::function<Result<meta::RangeReply>(Time)>& request);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const meta::Guard& guard_;
  const Options& options_;
  meta::ScrubState state_;
  meta::ScrubPass pass_;
  std::vector<meta::ScrubFact> facts_;
  std::uint64_t spilled_parts_ = 0;  // since the last checkpoint
  rt::Pacer pacer_;
  std::function<Result<void>()> urgent_work_;
  bool journal_dropped_ = false;  // for lack of room in etcd
  Revision newest_;
  rt::RateLimit rate_;
  Time commit_due_{}, checkpoint_due_;
};

}  // namespace etcfs::cluster::scrub
