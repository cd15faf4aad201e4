/* A hold on a snapshot, against its removal and the forced removal of its volume (docs/architecture/retention.md).
 *
 * Shows: while a hold that has succeeded stands, neither the snapshot nor its volume is removed.
 * Abstraction: one snapshot and one request of each kind. A request reads, and later sends a transaction. The removal
 * of the volume is a step, which has no compares; if its node is fenced, the step is discarded and the lock ends.
 *
 * passes: 1
 * fails:  NO_LOCK_COMPARE    the hold ignores the lock of the volume's record
 * fails:  NO_JOB_COMPARE     the hold ignores the `reclaim` job
 * fails:  NO_RECORD_COMPARE  the removal of the snapshot does not compare its record
 * fails:  CHECK_BEFORE_LOCK  the removal of the volume checks the holds before it has the lock
 */
/* etcd. */
bool held, removed, locked, reclaim;
byte version;  /* of the snapshot's record */

bool promised;

#ifdef NO_LOCK_COMPARE
#define no_lock true
#else
#define no_lock (!locked)
#endif
#ifdef NO_JOB_COMPARE
#define no_job true
#else
#define no_job (!reclaim)
#endif

proctype Hold() {
  byte seen;
end:
  do
  :: d_step { !removed && !locked && !reclaim -> seen = version };
     atomic {
       if
       :: version == seen && no_lock && no_job -> held = true; version++; promised = true; break
       :: else
       fi }
  od
}

/* A request, a schedule, `backup --keep` or the `reclaim` job. */
proctype RemoveSnapshot() {
  byte seen;
end:
  do
  :: d_step { !held -> seen = version };
     atomic {
       if
#ifdef NO_RECORD_COMPARE
       :: true -> held = false; removed = true; version++; break
#else
       :: version == seen -> removed = true; version++; break
#endif
       :: else
       fi }
  od
}

proctype RemoveVolume() {
  bool refused;
#ifdef CHECK_BEFORE_LOCK
  refused = held;
  locked = true;
#else
  locked = true;
  refused = held;
#endif
  if
  :: d_step { !refused -> reclaim = true; locked = false }
  :: locked = false
  fi
}

proctype Observer() {
end: d_step { promised && (removed || reclaim) -> assert(false) }
}

init { atomic { run Hold(); run RemoveSnapshot(); run RemoveVolume(); run Observer() } }
