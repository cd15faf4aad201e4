#include "block/space/arena_pins.h"

#include "base/log.h"
#include "meta/paged_range.h"
#include "meta/schema/free_map.h"

namespace etcfs::block {
namespace {

constexpr std::int64_t kPinsPerPage = 512;
constexpr Nanos kReleaseTimeout = 10s, kPollInterval = 10ms;
// A freeze may be waiting for a lock release, which in turn waits for the writer.
constexpr Nanos kFreezePatience = 5s, kReadPatience = 60s;

// One attempt. The caller reads the intent again.
void send_abort(const SpaceSession& session, const meta::Job& intent, Revision modified,
                std::string_view cause) {
  meta::Txn txn = abort_intent(meta::VolumeKeys(session.keys()), intent, modified);
  txn.compares.push_back(session.guard().compare());
  const meta::TxnOutcome outcome = session.kv().txn(txn, SpaceSession::deadline());
  if (outcome.done() && outcome.reply.succeeded)
    ETCFS_LOG_WARN("the creation of a snapshot is aborted", log::field("cause", cause));
  else
    rt::sleep_for(kPollInterval);
}

Result<void> append_map(const SpaceSession& session, DeviceRange span, ArenaNo n, Revision at,
                        std::vector<DeviceRange>& ranges) {
  ETCFS_TRY(const auto chunks, session.read(prefix_range(session.keys().arena_map(n)), at));
  for (const meta::KeyValue& stored : chunks.kvs) {
    const auto key = session.keys().parse_amap(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_CHECK(meta::append_mapped(key->chunk, stored.value, span.block, ranges));
  }
  return {};
}

// `unfinished` is the snapshot that is being created, or 0.
Result<void> add_records(const SpaceSession& session, DeviceRange span, ArenaNo n, Revision at,
                         SnapshotId unfinished, KnownPins& known) {
  const meta::VolumeKeys keys(session.keys());
  meta::RangeOp range = prefix_range(keys.pins(n), kPinsPerPage);
  if (known.newest) range.end = keys.pin(n, *known.newest, 0);
  std::optional<SnapshotId> newest;
  for (meta::PagedRange pages(range); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, session.read(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto key = keys.parse(stored.key);
      if (!key) return Reason::kCorrupt;
      ETCFS_TRY(const auto part,
                meta::decode_pins(stored.value, span.block + key->number * meta::kPinPartBlocks));
      for (const DeviceRange blocks : part) known.blocks.add(blocks);
      ++known.records;
      if (!newest && key->snapshot != unfinished) newest = key->snapshot;
    }
  }
  if (newest) known.newest = newest;
  return {};
}

Result<ArenaPins> read_once(const SpaceSession& session, DeviceRange span, ArenaNo n,
                            KnownPins& known) {
  ETCFS_TRY(const meta::RangeReply intent,
            session.read({.key = meta::VolumeKeys(session.keys()).intent()}));
  meta::Job job;
  if (!intent.kvs.empty()) {
    ETCFS_TRY(job, meta::decode_job(intent.kvs[0].value));
  }
  ETCFS_CHECK(add_records(session, span, n, intent.revision, job.snapshot, known));
  ArenaPins pins{known.blocks.inside(BlockSet::kAll)};
  if (intent.kvs.empty()) return pins;
  const Revision modified = intent.kvs[0].mod_revision;
  pins.partial = !job.reading;
  if (pins.partial) return pins;
  const Result<void> appended = append_map(session, span, n, modified, pins.ranges);
  if (appended) return pins;
  if (appended.error() == Reason::kCompacted)
    send_abort(session, job, modified, "etcd has compacted its revision");
  return appended.error();
}

}  // namespace

Result<ArenaPins> read_pins(const SpaceSession& session, DeviceRange span, ArenaNo n,
                            KnownPins* known) {
  KnownPins own;
  if (known == nullptr) known = &own;
  Result<ArenaPins> pins = read_once(session, span, n, *known);
  while (!pins && pins.error() == Reason::kCompacted) pins = read_once(session, span, n, *known);
  if (!pins) return pins;
  for (const DeviceRange range : pins->ranges)
    if (range.block < kIdentityBlocks || range.end() > span.end()) return Reason::kCorrupt;
  return pins;
}

meta::Txn abort_intent(const meta::VolumeKeys& keys, const meta::Job& intent, Revision modified) {
  const meta::Job release{.owner = intent.owner, .owner_epoch = intent.owner_epoch};
  return {.compares = {{.key = keys.intent(), .number = modified.v}},
          .success = {meta::DeleteOp{keys.intent()},
                      meta::PutOp{keys.job(meta::JobKind::kRelease, intent.snapshot),
                                  meta::encode(release)}}};
}

Result<void> end_snapshot_for_space(const SpaceSession& session, bool patient,
                                    const std::function<bool()>& delays_jobs) {
  const meta::VolumeKeys keys(session.keys());
  std::optional<Revision> first;  // a later intent is left to the caller's next attempt
  const Time begin = rt::now();
  for (Time until = begin + kReleaseTimeout; rt::now() < until;) {
    ETCFS_TRY(const auto jobs, session.read(prefix_range(session.keys().all("job"))));
    first = first.value_or(jobs.revision);
    const bool hurried = delays_jobs && delays_jobs();
    bool waiting = false;
    for (const meta::KeyValue& stored : jobs.kvs) {
      if (stored.key == keys.intent() && stored.create_revision <= *first) {
        ETCFS_TRY(const meta::Job intent, meta::decode_job(stored.value));
        if (!patient || hurried ||
            rt::now() > begin + (intent.reading ? kReadPatience : kFreezePatience))
          send_abort(session, intent, stored.mod_revision, "the device is full");
        until = std::min(rt::now(), begin + kReadPatience) + kReleaseTimeout;
        waiting = true;
      }
      if (hurried) continue;
      waiting = waiting || stored.key.starts_with(keys.jobs(meta::JobKind::kRelease)) ||
                stored.key.starts_with(keys.jobs(meta::JobKind::kSettle));
    }
    if (!waiting) break;
    rt::sleep_for(kPollInterval);
  }
  return {};
}

}  // namespace etcfs::block
