// JobBoard: this node's view of the cluster's jobs, and their acknowledgements
// (docs/architecture/volumes.md).
#pragma once

#include <set>

#include "fs/store/guarded_writer.h"
#include "fs/store/record_reader.h"
#include "meta/recovering_watch.h"
#include "volume/catalog.h"

namespace etcfs::fs {

using meta::JobKind;
using volume::StoredJob;

class JobBoard {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const GuardedWriter& writer;
    const volume::Catalog& catalog;
  };
  explicit JobBoard(const Deps& deps);

  Result<void> load();  // blocks
  void run();           // the background fiber, which reloads after each change

  // The jobs as they were at revision(). Valid until the caller blocks.
  const std::vector<StoredJob>& jobs() const { return jobs_; }
  Revision revision() const { return revision_; }
  const StoredJob* intent() const;

  meta::Job new_job() const { return {.owner = d_.guard.node(), .owner_epoch = d_.guard.epoch()}; }
  bool is_own(const meta::Job& job) const {
    return job.owner == d_.guard.node() && job.owner_epoch == d_.guard.epoch();
  }
  std::string key(const StoredJob& job) const {
    return d_.catalog.keys().job(job.kind, job.number);
  }
  // The job as it is in etcd now. Blocks.
  Result<std::optional<StoredJob>> read(JobKind kind, Family number) const;

  // One attempt at a transaction that also compares the job's revision. kConflict: it has failed,
  // or its outcome is unknown. Blocks.
  Result<void> commit(const StoredJob& job, meta::Txn txn) const;

  // Marks a job that a fiber or a client of this process is attending to, also before its key
  // exists. Any other job of this epoch is abandoned. For kCreate the number is the snapshot's.
  class Claim {
   public:
    Claim(JobBoard& board, JobKind kind, Family number);
    ~Claim();
    Claim(const Claim&) = delete;

   private:
    JobBoard& board_;
    const std::multiset<std::pair<JobKind, Family>>::iterator entry_;
  };
  bool is_claimed(JobKind kind, Family number) const { return claims_.contains({kind, number}); }
  // Changes with the jobs, and whenever a claim ends.
  std::uint64_t version() const { return version_; }

  // Tells the other nodes that this one acts on the jobs of that revision. Blocks.
  Result<void> acknowledge(Revision revision, std::vector<Revision> refusals = {});
  Revision acknowledged() const { return acknowledged_; }  // by this process, committed or not
  // Waits until every current epoch with a heartbeat has done so. While one has not, `go_on` gets
  // its name, and may end the wait with an error.
  Result<void> await_acks(Revision revision,
                          const std::function<Result<void>(const NodeName&)>& go_on = {}) const;
  // One of the nodes for which await_acks() would wait now. Blocks.
  Result<std::optional<NodeName>> find_silent(Revision revision) const;
  // A node whose acknowledgement refuses the job of this create_revision (see OpenGuard). Blocks.
  Result<std::optional<NodeName>> find_refusing(Revision job) const;

 private:
  const Deps d_;
  meta::RecoveringWatch watch_;
  bool stale_ = true;
  std::vector<StoredJob> jobs_;
  Revision revision_, acknowledged_;
  std::multiset<std::pair<JobKind, Family>> claims_;
  std::uint64_t version_ = 0;
};

}  // namespace etcfs::fs
