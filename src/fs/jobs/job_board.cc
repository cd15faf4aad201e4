#include "fs/jobs/job_board.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kFirstJobPoll = 2ms, kLastJobPoll = 100ms;
constexpr Nanos kDamagePause = 10s;

}  // namespace

JobBoard::JobBoard(const Deps& deps)
    : d_(deps),
      watch_(
          deps.kv, deps.keys.all("job"), meta::prefix_end(deps.keys.all("job")),
          [this](const meta::WatchBatch& batch) {
            if (batch.events.empty()) return;
            stale_ = true;
            d_.lifecycle.wake_workers();
          },
          [this] { d_.lifecycle.wake_workers(); }) {}

Result<void> JobBoard::load() {
  for (;;) {
    ETCFS_CHECK(watch_.ensure_patiently([this] { return d_.reader.may_wait(); }));
    stale_ = false;
    ETCFS_TRY(const Revision at, d_.catalog.revision());
    Result<std::vector<StoredJob>> jobs = d_.catalog.jobs(at);
    if (!jobs && jobs.error() == Reason::kCompacted) continue;
    if (!jobs && jobs.error() == Reason::kCorrupt)
      ETCFS_LOG_ERROR("a job record does not decode; unmount all nodes and run etcfsctl fsck",
                      log::field("prefix", d_.keys.all("job")));
    ETCFS_TRY(jobs_, std::move(jobs));
    revision_ = at;
    ++version_;
    d_.lifecycle.wake_workers();
    return {};
  }
}

void JobBoard::run() {
  for (;;) {
    d_.lifecycle.wait_for_work([this] { return stale_ || watch_.stale(); });
    if (!d_.reader.may_wait()) return;
    if (load()) continue;
    stale_ = true;
    if (!d_.reader.may_wait() || !d_.lifecycle.sleep_for(kDamagePause)) return;
  }
}

const StoredJob* JobBoard::intent() const {
  const auto found = std::find_if(jobs_.begin(), jobs_.end(), [](const StoredJob& job) {
    return job.kind == JobKind::kCreate;
  });
  return found == jobs_.end() ? nullptr : &*found;
}

Result<std::optional<StoredJob>> JobBoard::read(JobKind kind, Family number) const {
  ETCFS_TRY(const auto stored, d_.catalog.get(d_.catalog.keys().job(kind, number)));
  if (!stored) return std::optional<StoredJob>();
  ETCFS_TRY(meta::Job job, meta::decode_job(stored->value));
  return std::optional(
      StoredJob{kind, number, std::move(job), stored->create_revision, stored->mod_revision});
}

Result<void> JobBoard::commit(const StoredJob& job, meta::Txn txn) const {
  txn.compares.push_back(unchanged(key(job), job.modified));
  ETCFS_TRY(const auto stored, d_.writer.attempt(std::move(txn)));
  return stored ? Result<void>() : Reason::kConflict;
}

JobBoard::Claim::Claim(JobBoard& board, JobKind kind, Family number)
    : board_(board), entry_(board.claims_.emplace(kind, number)) {}

JobBoard::Claim::~Claim() {
  board_.claims_.erase(entry_);
  ++board_.version_;
  board_.d_.lifecycle.wake_workers();
}

Result<void> JobBoard::acknowledge(Revision revision, std::vector<Revision> refusals) {
  acknowledged_ = revision;
  meta::Step step;
  step.put(d_.catalog.keys().ack(d_.guard.node()),
           meta::encode(meta::JobAck{d_.guard.epoch(), revision, std::move(refusals)}));
  return d_.stream.wait_committed(d_.stream.append(std::move(step)));
}

// A node that joins after this read finds the job before its first write.
Result<std::optional<NodeName>> JobBoard::find_silent(Revision revision) const {
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  ETCFS_TRY(const auto heartbeats, d_.catalog.list(d_.keys.all("beat"), at));
  ETCFS_TRY(const auto epochs, d_.catalog.epochs(at));
  ETCFS_TRY(const auto stored_acks, d_.catalog.list(d_.keys.all("ack"), at));
  std::map<NodeName, meta::JobAck> acks;
  for (const meta::KeyValue& stored : stored_acks)
    if (const auto node = d_.keys.parse_node("ack", stored.key))
      acks[*node] = meta::decode_job_ack(stored.value).value_or({});
  for (const meta::KeyValue& stored : heartbeats) {
    const auto node = d_.keys.parse_node("beat", stored.key);
    if (!node) continue;
    ETCFS_TRY(const meta::Beat beat, meta::decode_beat(stored.value));
    if (const auto current = epochs.find(*node);
        current != epochs.end() && beat.epoch < current->second)
      continue;
    if (acks[*node].epoch != beat.epoch || acks[*node].revision < revision) return node;
  }
  return std::optional<NodeName>();
}

Result<std::optional<NodeName>> JobBoard::find_refusing(Revision job) const {
  ETCFS_TRY(const auto acks, d_.catalog.list(d_.keys.all("ack")));
  for (const meta::KeyValue& stored : acks)
    if (std::ranges::count(meta::decode_job_ack(stored.value).value_or({}).refusals, job) > 0)
      return d_.keys.parse_node("ack", stored.key);
  return std::optional<NodeName>();
}

Result<void> JobBoard::await_acks(Revision revision,
                                  const std::function<Result<void>(const NodeName&)>& go_on) const {
  for (Nanos pause = kFirstJobPoll;; pause = std::min(kLastJobPoll, pause + pause / 4)) {
    rt::sleep_for(pause);
    const Result<std::optional<NodeName>> silent = find_silent(revision);
    if (!silent && silent.error() == Reason::kCompacted) continue;
    ETCFS_TRY(const std::optional<NodeName> node, silent);
    if (!node) return {};
    if (go_on) ETCFS_CHECK(go_on(*node));
  }
}

}  // namespace etcfs::fs
