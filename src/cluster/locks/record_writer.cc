#include "cluster/locks/record_writer.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::cluster::locks {

// Each process of an epoch has its own range of serial numbers.
RecordWriter::RecordWriter(LockTable& table, LockStore& store, meta::CommitStream& stream,
                           LockCounters& counters, std::uint64_t generation)
    : table_(table),
      store_(store),
      stream_(stream),
      counters_(counters),
      restarted_(generation != 0),
      last_serial_(generation << 32) {}

void RecordWriter::replace(meta::Step& step, FamilyLock& lock, const LockModes& modes) {
  store_.stage_record(step, lock.family(), modes, lock.records().grants());
  lock.records().replace(modes);
  // Released files have been flushed and need no mark. A previous process may have left marks that
  // the table does not know.
  InPlaceMarks& marks = lock.marks();
  if (marks.files().none() ? restarted_ : marks.restrict_to(modes.files))
    store_.stage_marks(step, lock.family(), marks.files());
  follow(step, lock);
}

StepNo RecordWriter::store_borrowers_record(FamilyLock& lock) {
  meta::Step step;
  store_.stage_borrowers_record(step, lock.family(), borrowers_modes());
  lock.records().replace(borrowers_modes());
  follow(step, lock);
  return stream_.append(std::move(step));
}

void RecordWriter::narrow_borrowers_record(meta::Step& step, FamilyLock& lock,
                                           const LockModes& kept) {
  std::erase_if(lock.borrowing()->files,
                [&](const auto& file) { return kept.files.at(file.first) == LockMode::kNone; });
  store_.stage_borrowers_record(step, lock.family(), kept);
  lock.records().replace(kept);
  follow(step, lock);
}

void RecordWriter::withdraw_request(FamilyLock& lock) {
  if (lock.request().state() == OwnRequest::State::kNone) return;
  const std::span<const Serial> grants = lock.request().awaited();
  meta::Step step;
  store_.stage_withdrawal(step, lock.family(),
                          grants.last(std::min(grants.size(), stream_.limits().txn_ops / 2)));
  (void)stream_.append(std::move(step));
  store_.mark_suspect(lock.family());  // for the older grants, and for a request that arrives late
  lock.request().close();
  lock.request().expect({});
}

void RecordWriter::follow(meta::Step& step, FamilyLock& lock) {
  table_.step_appended(lock);
  step.on_commit = [this, family = lock.family(), earlier = std::move(step.on_commit)] {
    if (earlier) earlier();
    table_.step_committed(family);
  };
}

void RecordWriter::rewrite(FamilyLock& lock, const LockModes& modes,
                           std::vector<std::string> stray_keys) {
  meta::Step step;
  replace(step, lock, modes);
  for (std::string& key : stray_keys)
    if (step.mutations.size() < stream_.limits().txn_ops - kSpareOps) step.erase(std::move(key));
  (void)stream_.append(std::move(step));
}

// Loans make the record differ on purpose. They end when a stray record is in a peer's way.
void RecordWriter::repair(FamilyLock& lock) {
  if (lock.has_loans()) return;
  const auto stored = store_.read_own_records(lock.family());
  if (!stored || lock.has_uncommitted_steps()) return;
  LockModes main;
  std::vector<std::string> stray_keys;
  for (const auto& [key, id, record] : *stored) {
    if (id.serial == kMainSerial && record) main = record->modes;
    if (lock.is_stray(id)) stray_keys.push_back(key);
  }
  if (stray_keys.empty() && main == lock.records().main()) return;
  // Stray keys alone are usual: a grant may arrive while its request is being withdrawn.
  if (main != lock.records().main())
    ETCFS_LOG_INFO("a lock record in etcd differs from the held lock; rewriting it",
                   log::field("family", lock.family().v), log::field("node", store_.self().node));
  // A late claim may have deleted accepted grants, so the new record covers all that is held.
  rewrite(lock, lock.held(), std::move(stray_keys));
}

FamilyLock& RecordWriter::adopt(meta::Step& step, Family family) {
  FamilyLock& lock = table_.adopt(family);
  store_.stage_record(step, family, lock.held(), {});
  lock.records().replace(lock.held());
  return lock;
}

void RecordWriter::abandon(meta::Step& step, Family family) {
  FamilyLock* lock = table_.find(family);
  ETCFS_ASSERT(lock);
  replace(step, *lock, {});
  table_.abandon(*lock);
}

// Marks have their own key, which only the commit stream writes. They need no Change, because no
// direct transaction can overwrite them.
Result<void> RecordWriter::mark_in_place(std::span<const Ino> files) {
  StepNo last;
  for (Ino ino : files) {
    FamilyLock* lock = table_.find(ino.family());
    if (!lock || lock->held().files.at(ino.index()) != LockMode::kExclusive) return Reason::kRetry;
    InPlaceMarks& marks = lock->marks();
    if (marks.add(ino.index(), lock->held().files)) {
      meta::Step step;
      store_.stage_marks(step, ino.family(), marks.files());
      marks.set_step(stream_.append(std::move(step)));
      ++counters_.marks;
    }
    last = std::max(last, marks.step());
  }
  return stream_.wait_committed(last);
}

// Reads the marks from etcd, because the table lacks those of a previous process.
Result<void> RecordWriter::remove_marks(const std::function<bool(Family)>& chosen) {
  ETCFS_CHECK(stream_.sync());
  for (meta::PagedRange scan = store_.begin_scan(); !scan.done();) {
    ETCFS_TRY(const auto page, store_.read_page(scan));
    for (const auto& [key, id, record] : page) {
      if (!record || id.holder != store_.self() || record->in_place.none()) continue;
      const Family family = store_.family_of(key);
      if (!chosen(family)) continue;
      ETCFS_CHECK(stream_.wait_room(meta::Work::kCommit));
      if (FamilyLock* lock = table_.find(family)) lock->marks().restrict_to({});
      meta::Step step;
      store_.stage_marks(step, family, {});
      (void)stream_.append(std::move(step));
    }
  }
  return stream_.sync();
}

Request RecordWriter::issue_request(FamilyLock& lock, const LockModes& modes, Revision basis) {
  if (!lock.requesting()) ++counters_.waits;
  Request request{.modes = modes, .serial = ++last_serial_, .basis = basis};
  if (modes.names == LockMode::kNone && lock.waiters().begin_query(request.serial))
    request.note = std::string(kQueryNote);
  lock.request().issue(request);
  return request;
}

}  // namespace etcfs::cluster::locks
