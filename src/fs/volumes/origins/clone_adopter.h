// CloneAdopter: one node's part in making the files of clones the owners of the blocks that they
// alone use (docs/architecture/adoption.md). An object serves one pass. All functions block.
#pragma once

#include "cluster/membership.h"
#include "fs/request/operation_runner.h"
#include "fs/store/store_limits.h"
#include "fs/volumes/origins/origin_survey.h"

namespace etcfs::fs {

class CloneAdopter {
 public:
  struct Deps {
    const cluster::Membership& membership;
    meta::CommitStream& stream;
    block::Space& space;
    FileIo& io;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const StoreLimits& limits;
    const volume::Catalog& catalog;
    OperationRunner& runner;
    std::function<bool()> read_only;
  };
  using Holder = std::pair<NodeName, Epoch>;
  struct Outcome {
    bool changed = false;        // the survey may be out of date
    bool complete = true;        // apart from the files that are left to other nodes
    std::optional<Holder> next;  // one of those nodes
  };
  CloneAdopter(const Deps& deps, const OriginSurvey& survey, const meta::Job& job)
      : d_(deps), survey_(survey), job_(job) {}

  // A fenced node repeats its unsynced writes only to files that nobody has changed meanwhile.
  // Returns false if one may still do so. Otherwise the caller waits for the nodes that have
  // rejoined, and run() stops adopting when any of the present epochs ends.
  Result<bool> note_members();
  Result<Outcome> run();  // its changes have committed when it returns

 private:
  // What one file adopts while it is locked once.
  struct Part {
    Ino ino;
    std::vector<meta::Extent> extents;
  };
  using Writers = std::vector<std::pair<Holder, cluster::FileModes>>;

  Result<void> enqueue(const BorrowedRecord& record);
  Result<void> adopt_queued();
  bool has_lost_a_member() const;
  Result<Writers> read_writers(Family family) const;
  Result<void> adopt_family(const std::vector<Part>& parts);
  Result<void> adopt_part(const Part& part);
  // Returns whether any of the part's data can be adopted now.
  Result<bool> obtain_arenas(const Part& part, bool await_frees);

  const Deps& d_;
  const OriginSurvey& survey_;
  const meta::Job& job_;
  std::vector<std::vector<Part>> queue_;  // by family
  std::size_t queued_extents_ = 0, unsynced_extents_ = 0;
  std::set<std::uint64_t> given_up_;  // arenas for which this pass waits no more
  std::vector<Holder> members_;
  Outcome outcome_;
};

}  // namespace etcfs::fs
