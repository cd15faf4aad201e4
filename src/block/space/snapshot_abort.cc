#include "block/space/snapshot_abort.h"

#include <set>

#include "base/log.h"

namespace etcfs::block {
namespace {

constexpr Nanos kReleaseTimeout = 10s, kPollInterval = 10ms;
// A freeze may be waiting for a lock release, which in turn waits for the writer.
constexpr Nanos kFreezePatience = 5s, kReadPatience = 60s;

}  // namespace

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
  std::optional<Revision> next;   // of that intent. So are the snapshots whose jobs begin after it
  std::set<std::uint64_t> awaited;  // snapshots; a settle job follows their release job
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
        awaited.insert(intent.snapshot.v);
        waiting = true;
      } else if (stored.key == keys.intent() && !next) {
        next = stored.create_revision;
      }
      const auto key = keys.parse(stored.key);
      if (!key || (key->job != meta::JobKind::kRelease && key->job != meta::JobKind::kSettle))
        continue;
      if (!next || stored.create_revision < *next) awaited.insert(key->number);
      waiting = waiting || (!hurried && awaited.contains(key->number));
    }
    if (!waiting) break;
    rt::sleep_for(kPollInterval);
  }
  return {};
}

}  // namespace etcfs::block
