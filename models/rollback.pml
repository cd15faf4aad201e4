/* A rollback that keeps the previous state, beside a writer and a resize (docs/architecture/volume-changes.md).
 *
 * Shows: every write that the old volume has accepted is in the kept snapshot, no change of the record is lost, no node
 * uses the old volume while it is being deleted, and a rollback that fails leaves the volume writable.
 * Abstraction: one other node writes and reads through old descriptors, and may restart, after which it reads the jobs.
 * The coordinator may die at any point, and the job's next owner ends the lock.
 *
 * passes: 1
 * fails:  SNAPSHOT_AT_ONCE   the snapshot does not wait until the nodes refuse changes
 * fails:  ACK_BEFORE_DRAIN   a node acknowledges while a write that it has admitted is in progress
 * fails:  EDIT_IGNORES_LOCK  a resize compares only the record
 * fails:  DELETE_AT_ONCE     the `reclaim` job does not wait for the nodes
 * fails:  UNLOCK_AT_ONCE     the `change` job is deleted without telling the nodes
 */
mtype = { kNone, kRefuse, kAllow, kReplaced };

/* etcd. `job` is what the nodes must apply; each new value has a new revision. */
mtype job = kNone;
byte revision, ack;
bool locked, swapped, deleting;
byte old_limit, new_limit;

/* The other node. */
mtype applied = kAllow;
bool writing;
byte accepted;

bool dead, resized;
byte kept;

proctype Coordinator() {
  byte copied;
  d_step { locked = true; job = kRefuse; revision++; copied = old_limit };
#ifndef SNAPSHOT_AT_ONCE
end_acks:
  ack == revision || dead;
#endif
  kept = accepted;
end_step:
  d_step { !dead -> swapped = true; locked = false; new_limit = copied; job = kReplaced; revision++ }
}

proctype Death() {
end:
  d_step { locked -> dead = true };
#ifndef UNLOCK_AT_ONCE
  d_step { job = kAllow; revision++ };
end_acks:
  ack == revision;
#endif
  d_step { job = kNone; locked = false; assert(applied == kAllow) }
}

proctype Node() {
  byte seen;
end:
  do
  :: d_step { job != kNone && seen != revision -> seen = revision; applied = job }
#ifdef ACK_BEFORE_DRAIN
  :: d_step { ack < seen -> ack = seen }
#else
  :: d_step { ack < seen && !writing -> ack = seen }
#endif
  :: d_step { applied == kAllow && !writing && accepted < 2 -> writing = true }
  :: d_step { writing -> writing = false; accepted++ }
  :: d_step { applied != kReplaced -> assert(!deleting) }  /* a read */
  :: d_step { !writing -> seen = revision; applied = (job == kNone -> kAllow : job) }  /* a restart */
  od
}

proctype Resize() {
  bool saw_swap;
end:
  do
  :: d_step { !locked && !resized -> saw_swap = swapped };
     d_step {
       if
#ifdef EDIT_IGNORES_LOCK
       :: saw_swap == swapped ->
#else
       :: saw_swap == swapped && !locked ->
#endif
          resized = true;
          if
          :: swapped -> new_limit = 1
          :: else -> old_limit = 1
          fi
       :: else
       fi }
  od
}

proctype Reclaim() {
end:
#ifdef DELETE_AT_ONCE
  d_step { swapped -> deleting = true }
#else
  d_step { swapped && ack == revision -> deleting = true }
#endif
}

proctype Observer() {
end: d_step { swapped && (kept != accepted || (resized && new_limit == 0)) -> assert(false) }
}

init { atomic { run Coordinator(); run Death(); run Node(); run Resize(); run Reclaim(); run Observer() } }
