/* A removed snapshot gives its blocks to its clones, or frees them (docs/architecture/adoption.md).
 *
 * Shows: no file, snapshot or read in flight loses its block, a block has at most one owner, and once the jobs have
 * ended a block is pinned only if something uses it.
 * Abstraction: one block, which may be data or a sum block. The source volume owns it, and two clones borrow it. Clone 0
 * is read and snapshotted, and its extent moves between two records. Clone 1 is still being loaded. The job's owner may
 * die after any step. Any borrower may try to adopt, so safety does not depend on the choice of the last one.
 *
 * passes: 1
 * fails:  NO_DRAIN      pins go while an earlier read is in flight
 * fails:  NO_CATCH_UP   a scan continues at a newer revision without reading the changed records again
 * fails:  WITH_LOADING  a pass runs while a clone is being loaded
 * fails:  IN_INTENT     pins go while a snapshot is being created
 * fails:  STALE_MAP     the adopter trusts the free map that the scan has read
 * fails:  TWO_STEPS     the extent and the map change in separate steps
 * fails:  LOST_REQUEST  a pass ends its job although another one was requested meanwhile
 */
mtype = { none, borrowed, owned };

/* etcd. */
mtype file[3] = none;  /* 2 is the source */
bit record;            /* that has the extent of clone 0 */
bool mapped = true, pinned = true, loading = true, job = true, requested;
bool intent, in_snapshot, snapshot_pins;

bool withheld;         /* by the arena's owner, for the snapshot that is being created */
bool reading, earlier_read, free_waits;

proctype Drop(byte n) {
end:
  d_step {
    file[n] != none ->
    if :: file[n] == owned -> mapped = false; free_waits = free_waits || (n == 0 && reading) :: else fi;
    file[n] = none; job = true; requested = true }
}

proctype Load() { d_step { file[1] = borrowed; loading = false } }
proctype Move() { record = 0 }

proctype Read() {
end:
  d_step { file[0] != none -> reading = true };
  d_step { reading = false; earlier_read = false; free_waits = false }
}

proctype Snapshot() {
  d_step { intent = true; in_snapshot = file[0] != none; withheld = mapped };
  d_step { intent = false; snapshot_pins = in_snapshot; withheld = false }
}

inline may_die() { if :: goto end :: skip fi }

inline adopt(n) {
  if
#ifdef STALE_MAP
  :: d_step { file[n] == borrowed && !was_mapped -> file[n] = owned; mapped = true }
#elif defined(TWO_STEPS)
  :: d_step { file[n] == borrowed && !mapped && !free_waits -> file[n] = owned }; may_die(); mapped = true
#else
  :: d_step { file[n] == borrowed && !mapped && !free_waits -> file[n] = owned; mapped = true }
#endif
  :: skip  /* the lock or the arena is out of reach */
  fi
}

proctype Pass() {
  bool was_mapped, keep;
end:
  do
  :: d_step {
#ifdef WITH_LOADING
       job ->
#else
       job && !loading ->
#endif
       requested = false; keep = false; was_mapped = mapped };
     adopt(0); adopt(1); may_die();
     keep = file[0] == borrowed && record == 0;
#ifdef NO_CATCH_UP
     keep = keep || (file[0] == borrowed && record == 1);
#else
     keep = keep || file[0] == borrowed;
#endif
     keep = keep || file[1] == borrowed;
#ifndef NO_DRAIN
     earlier_read = reading; may_die();
     !earlier_read;
#endif
#ifdef IN_INTENT
     pinned = pinned && keep;
#else
     d_step { !intent -> pinned = pinned && keep };
#endif
     may_die();
#ifdef LOST_REQUEST
     job = false
#else
     job = requested
#endif
  od
}

#define count(state) ((file[0] == state) + (file[1] == state) + (file[2] == state))
#define kept (pinned || snapshot_pins || withheld)
#define lost ((count(borrowed) > 0 && !pinned) || (in_snapshot && !kept) || (reading && !kept && !mapped && !free_waits))
#define leaked (!job && pinned && count(borrowed) == 0)

proctype Observer() {
end:
  d_step { lost || leaked || count(owned) != mapped -> assert(false) }
}

init {
  atomic {
    file[0] = borrowed; file[2] = owned; record = 1;
    run Drop(0); run Drop(1); run Drop(2); run Load(); run Move(); run Read(); run Snapshot(); run Pass(); run Observer()
  }
}
