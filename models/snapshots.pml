/* Snapshots and clones (docs/architecture/volumes.md).
 *
 * Shows: the bytes of a snapshot and of a clone never change, a read never returns a reused block, a valid token
 * implies intact pins, and all space and all keys are gone once the users have removed everything.
 * Abstraction: two nodes, and one arena with one block. A redirected overwrite, a truncate and an unlink all free
 * that block. Any interleaving is a pause, and a partition is a pause with a fence. Each run has FAULTS faults: a
 * fence, a process restart, an abort, or a lost reply whose transaction may still apply.
 * CREATE has a writer, arena handoffs, a joining node and one snapshot. CLONE starts with a snapshot, and has a reader
 * and a clone. AGAIN adds a second snapshot to either, and has no faults.
 * VOLUMES puts each new file into either of two volumes, and takes snapshots of either or of both. With CLONE, the clone
 * is in volume 1, and its origin's file in volume 0 still has the block.
 *
 * passes: CREATE
 * passes: CREATE AGAIN
 * passes: CLONE
 * passes: CLONE AGAIN
 * passes: CREATE VOLUMES
 * passes: CREATE AGAIN VOLUMES
 * passes: CLONE AGAIN VOLUMES
 * fails:  CREATE READ_WITHOUT_ACKS          the coordinator chooses R without waiting for the nodes
 * fails:  CREATE IGNORE_ENDED_EPOCHS        ... or for the in-place writes of an ended epoch
 * fails:  CREATE ACK_WITH_DIRTY_DATA        a node acknowledges before it has written back what it had accepted
 * fails:  CREATE ACK_WHILE_WRITING          ... before its writes in place have ended
 * fails:  CREATE ACK_WITHOUT_FLUSH          ... before it has flushed the device
 * fails:  CREATE ACK_DURING_CLAIM           ... while it loads an arena with older pins
 * fails:  CREATE OVERWRITE_WHILE_FROZEN     a frozen node writes in place
 * fails:  CREATE OVERWRITE_PINNED           a node writes over a pinned block
 * fails:  CREATE ALLOCATE_PINNED            a node allocates a pinned block
 * fails:  CREATE WITHOUT_WITHHOLDING        a frozen node reuses a freed block
 * fails:  CREATE WITHOUT_MAP_AT_R           a node that sees `reading` withholds nothing
 * fails:  CREATE CLAIM_IGNORES_INTENT       a node that claims an arena does not read the intent
 * fails:  CREATE CLAIM_IGNORES_PINS         ... or the pins
 * fails:  CREATE RESTART_IGNORES_INTENT     a restarted process does not read the intent
 * fails:  CREATE THAW_BEFORE_PINS           a node thaws before it has loaded the pins
 * fails:  CREATE PIN_WITHOUT_COMPARE        pins are written without comparing the intent
 * fails:  CREATE FINISH_WITHOUT_COMPARE     the snapshot is stored without comparing the intent
 * fails:  CREATE RELEASE_BESIDE_COORDINATOR an aborted snapshot is released while its manifest is being written
 * fails:  CREATE SETTLE_WITHOUT_ACKS        the `settle` job ends before the nodes have reloaded their pins
 * fails:  CREATE WITHOUT_TAKEOVER           nobody continues the job of an ended epoch or process
 * fails:  CREATE AGAIN STALE_PINS           a node that sees one intent follow another does not load the pins
 * fails:  CREATE VOLUMES BACKUP_FREEZES_ONE a backup stops the writes in place of only one volume
 * fails:  CREATE FORGET_WITHHELD            a node that sees `reading` keeps only what is still published
 * fails:  CLONE RELEASE_WITHOUT_ACKS        blocks are released before the nodes have closed the snapshot
 * fails:  CLONE OPEN_ACROSS_ACK             a node finishes opening a snapshot whose removal it has acknowledged
 * fails:  CLONE CHECK_BEFORE_READ           a reader checks only before the device read
 * fails:  CLONE READ_WITHOUT_LEASE          a reader does not check its lease
 * fails:  CLONE TOKEN_NOT_DURABLE           the pins are deleted while the zeroed token is in the device's cache
 * fails:  CLONE AGAIN UNPIN_DURING_INTENT   pins are deleted while a new snapshot may borrow them
 * fails:  CLONE AGAIN BORROWED_NOT_PINNED   a snapshot of a clone does not pin the borrowed blocks
 * fails:  CLONE RELEASE_IGNORES_CLONES      a snapshot with a clone is released
 * fails:  CLONE CLONE_WITHOUT_COMPARE       a clone registers without comparing the snapshot's record
 * fails:  CLONE UNCLONE_WITHOUT_COMPARE     ... or is removed without comparing it
 * fails:  CLONE DEFER_WITHOUT_COMPARE       the `release` job is deleted although its last clone has gone
 */
#ifndef FAULTS
#ifdef AGAIN
#define FAULTS 0
#else
#define FAULTS 1
#endif
#endif
#ifdef AGAIN
#define SNAPSHOTS 2
#else
#define SNAPSHOTS 1
#endif

#define NOBODY 2
#define BOTH 2               /* volumes */
#define JOB(s) (1 << s)      /* in a set of jobs: that of snapshot s */
#define INTENT 4

mtype = { kNone, kFreezing, kReading, kReady, kRemoved, kRelease, kSettle,
          kUsed, kFreed, kWithheld, kFree, kAllocated };

/* etcd. */
bool file = true;            /* a live file has the block, and so has the free map */
byte owner;                  /* of the arena */
bool joined[2], fenced[2];
mtype intent = kNone;
byte created;                /* snapshots begun; the intent belongs to the last one */
bool map_at_r;
bit volume;                  /* of the file */
byte target;                 /* of the intent */
mtype record[2] = kNone, job[2] = kNone;
bool pin[2], snapmap[2], clone_key;
byte unacked[2];             /* by node: the jobs that were put after the revision of its `ack/` */

/* The device. */
bool writing, unflushed;     /* a write in place or into the newly allocated block; one that is in the cache */
bool token;                  /* of snapshot 0: valid on stable storage */

/* The arena in its owner's memory. A fenced owner goes on using it. */
bool loaded = true, pinned, kept;  /* kept: the map had the block at R */
mtype block = kUsed, hold = kNone;
bool dirty;                  /* an overwrite has been accepted */
/* A read of the intent, the pins and the map at R, which the owner has not yet applied. */
bool got, got_pinned, got_kept;
mtype got_hold = kNone;
byte frozen, got_frozen;     /* the target that belongs to `hold` and `got_hold` */

/* Each node's reaction to the jobs. */
bool news[2];                /* the jobs have changed since it looked */
byte phase[2], seen[2];      /* 1: must reload its arena; 2: reloading; 3: about to acknowledge */

/* The coordinator and the owners of the `release` and `settle` jobs run on node `worker`. */
byte worker, creating, releasing[2];
bool gave_up;                /* the coordinator has gone, but its last transaction may still apply */
bool in_stream;              /* its `snapmap/` step is not committed */
bool ownerless[2];

/* Users. The reader of snapshot 0 is on node 1. */
byte cloning;                /* 1: has read the record; 2: loading; 3: in use; 4, 5: being removed; 6: gone */
byte view;                   /* 1: has read the record; 2: open */
bool reading;
byte faults;
bool ending;                 /* no more writes, handoffs or faults */

/* The oracle. */
bool has[2], changed[2];     /* the snapshot's tree has the block; the block was written after R */
bool old_data;               /* the dirty data was accepted before the intent */

#define LAST (created - 1)
#define covers(scope) (scope == BOTH || scope == volume)
#define alive(n) (joined[n] && !fenced[n])
#define acked(mask) ((!alive(0) || !(unacked[0] & mask)) && (!alive(1) || !(unacked[1] & mask)))
#define intact(s) (!changed[s] && pin[s] == has[s])
#define may_fail (faults < FAULTS && !ending)

inline check() {
  assert(record[0] != kReady || (intact(0) && snapmap[0]));
  assert(record[1] != kReady || (intact(1) && snapmap[1]));
  assert(cloning != 3 || !changed[0]);
  assert(!token || intact(0))
}
inline announce() { news[0] = alive(0); news[1] = alive(1) }
inline put(mask) {
  announce();
  unacked[0] = (fenced[0] -> 0 : unacked[0] | mask); unacked[1] = (fenced[1] -> 0 : unacked[1] | mask);
  seen[0] = seen[0] & ~mask; seen[1] = seen[1] & ~mask
}
inline put_job(s, kind) { job[s] = kind; releasing[s] = 0; ownerless[s] = false; put(JOB(s)) }
inline end_intent() { intent = kNone; map_at_r = false; target = 0; old_data = false; announce() }
inline abort() { end_intent(); put_job(LAST, kRelease) }

inline read_arena() { got = true; got_pinned = pin[0] || pin[1]; got_hold = intent; got_kept = map_at_r; got_frozen = target }
inline forget_read() { got = false; got_pinned = false; got_hold = kNone; got_kept = false; got_frozen = 0 }
inline unload() { loaded = false; pinned = false; kept = false; hold = kNone; frozen = 0; block = kUsed; forget_read() }
inline free_block() { file = false; volume = 0; block = (loaded || got -> kFreed : block) }
inline stop_work(n) {
  phase[n] = 0; seen[n] = 0;
  if
  :: worker == n ->
     gave_up = creating != 0;
     ownerless[0] = job[0] != kNone; ownerless[1] = job[1] != kNone; releasing[0] = 0; releasing[1] = 0
  :: else
  fi
}

#ifdef OVERWRITE_WHILE_FROZEN
#define may_overwrite (!pinned)
#elif defined(OVERWRITE_PINNED)
#define may_overwrite (hold == kNone)
#elif defined(BACKUP_FREEZES_ONE)
#define may_overwrite ((hold == kNone || frozen % BOTH != volume) && !pinned)
#else
#define may_overwrite ((hold == kNone || !covers(frozen)) && !pinned)
#endif

#ifdef ALLOCATE_PINNED
#define may_allocate (!kept)
#elif defined(WITHOUT_MAP_AT_R)
#define may_allocate (!pinned)
#else
#define may_allocate (!kept && !pinned)
#endif

/* Writes, frees and the handoff of the arena. */
proctype Arena() {
end:
  do
#if defined(CREATE) || defined(VOLUMES)
  :: d_step { !ending && loaded && file && !dirty && !writing && !fenced[owner] -> dirty = true }
  :: d_step { dirty && loaded && may_overwrite -> dirty = false; old_data = false; writing = true }
  :: d_step { dirty && loaded && !fenced[owner] -> dirty = false; old_data = false; free_block() }
#endif
  :: d_step { writing ->
       writing = false; unflushed = block != kAllocated;
       changed[0] = changed[0] || has[0]; changed[1] = changed[1] || has[1]; check() }
  :: d_step { file && !dirty && !writing -> unflushed = false; free_block() }
#ifdef WITHOUT_WITHHOLDING
  :: d_step { loaded && block == kFreed -> block = kFree }
#else
  :: d_step { loaded && block == kFreed -> block = (hold == kFreezing -> kWithheld : kFree) }
#endif
  :: d_step { !ending && loaded && block == kFree && may_allocate -> block = kAllocated; writing = true }
  :: d_step { loaded && block == kAllocated && !writing && !fenced[owner] -> block = kUsed; file = true }
#ifdef VOLUMES
  :: d_step { loaded && block == kAllocated && !writing && !fenced[owner] -> block = kUsed; file = true; volume = 1 }
#endif
#ifndef AGAIN
  :: d_step { !ending && loaded && !got && !dirty && !writing && block != kAllocated && !fenced[owner] ->
       unflushed = false; unload(); owner = NOBODY }
#endif
  /* The proof that a fenced owner's writes have ended. */
  :: d_step { owner != NOBODY && fenced[owner] && !writing ->
       dirty = false; unflushed = false; unload(); owner = NOBODY }
  :: d_step { got ->
#ifdef THAW_BEFORE_PINS
       if
       :: loaded && hold != kNone && got_hold == kNone -> hold = kNone; kept = false; goto applied
       :: else
       fi;
#endif
#ifdef STALE_PINS
       got_pinned = (loaded && got_hold != kNone -> pinned : got_pinned);
#endif
       /* A frozen arena does not read the map at R: what it has published or withheld includes that. */
#ifdef FORGET_WITHHELD
       got_kept = (hold == kFreezing && got_hold == kReading -> file : got_kept);
#else
       got_kept = (hold == kFreezing && got_hold == kReading -> file || block == kFreed || block == kWithheld : got_kept);
#endif
       loaded = true; pinned = got_pinned; hold = got_hold; frozen = got_frozen; kept = got_kept; forget_read();
       block = (block == kWithheld && hold != kFreezing -> kFree : block);
applied: skip }
  od
}

proctype Node(bit me) {
end:
  do
  :: d_step { !joined[me] && !ending -> joined[me] = true; news[me] = true }
  /* A claim. */
  :: d_step { !ending && alive(me) && owner == NOBODY ->
       owner = me; block = (file -> kUsed : kFree); read_arena();
#ifdef CLAIM_IGNORES_INTENT
       got_hold = kNone; got_kept = false
#endif
#ifdef CLAIM_IGNORES_PINS
       got_pinned = false
#endif
     }
  /* The node looks at the jobs, closes a removed snapshot, reloads its arena and acknowledges. */
  :: d_step { alive(me) && news[me] && phase[me] == 0 ->
       news[me] = false; seen[me] = unacked[me];
#ifdef OPEN_ACROSS_ACK
       view = (me == 1 && job[0] == kRelease && view == 2 -> 0 : view);
#else
       view = (me == 1 && job[0] == kRelease -> 0 : view);
#endif
       phase[me] = (owner == me && (intent != kNone || hold != kNone || got || job[0] == kSettle ||
                                    job[1] == kSettle) -> 1 : 3);
#ifdef ACK_DURING_CLAIM
       phase[me] = (loaded -> phase[me] : 3)
#endif
     }
  :: d_step { phase[me] == 1 && (owner != me || !got) ->
       if
       :: owner == me -> read_arena(); phase[me] = 2
       :: else -> phase[me] = 3
       fi }
  :: d_step { phase[me] >= 2 && (phase[me] == 3 || owner != me || !got) &&
#ifndef ACK_WITH_DIRTY_DATA
              !(owner == me && old_data && (seen[me] & INTENT)) &&
#endif
#ifndef ACK_WHILE_WRITING
              !(owner == me && writing && block != kAllocated && (seen[me] & INTENT)) &&
#endif
              !fenced[me] ->
#ifndef ACK_WITHOUT_FLUSH
       unflushed = unflushed && !(seen[me] & INTENT);
#endif
       unacked[me] = unacked[me] & ~seen[me]; seen[me] = 0; phase[me] = 0 }
  /* A fence. The other node takes the jobs over. */
  :: d_step { may_fail && alive(0) && alive(1) ->
       faults++; stop_work(me); fenced[me] = true; news[me] = false; unacked[me] = 0;
       old_data = old_data && owner != me;
       if
       :: worker == me -> worker = 1 - me; creating = 0; gave_up = false; in_stream = false
       :: else
       fi }
  /* A restart, after the old process's I/O has ended and its steps have committed. Dirty data survives. */
  :: d_step { may_fail && alive(me) && !(owner == me && writing) && !(worker == me && in_stream) ->
       faults++; stop_work(me); news[me] = true;
       view = (me == 1 -> 0 : view); reading = reading && me == 0;
       if
       :: owner == me ->
          unload(); block = (file -> kUsed : kFree); read_arena();
#ifdef RESTART_IGNORES_INTENT
          got_hold = kNone; got_kept = false
#endif
       :: else
       fi }
  od
}

inline next_step(value) {
  creating = (gave_up -> 0 : value);
  gave_up = false
}

#define may_begin (!ending && creating == 0 && intent == kNone && created < SNAPSHOTS)
inline begin(scope) {
  created++; intent = kFreezing; target = scope; put(INTENT); old_data = dirty && !fenced[owner]; creating = 1
}

proctype Coordinator() {
end:
  do
  :: d_step { may_begin -> begin(BOTH) }
#ifdef VOLUMES
  :: d_step { may_begin -> begin(0) }
  :: d_step { may_begin -> begin(1) }
#endif
  :: d_step { creating == 1 &&
#ifndef READ_WITHOUT_ACKS
              acked(INTENT) &&
#endif
#ifndef IGNORE_ENDED_EPOCHS
              (owner == NOBODY || !fenced[owner]) &&
#endif
              !gave_up -> creating = 2 }
  :: d_step { creating == 2 && intent == kFreezing ->
       intent = kReading; announce(); map_at_r = file; has[LAST] = (file && covers(target)) || (cloning == 3 && target != 0);
       assert(!old_data && !(file && covers(target) && unflushed)); next_step(3) }
  /* The manifest's step goes through the commit stream, which cannot compare the intent. */
  :: d_step { creating == 3 && !gave_up -> in_stream = true; creating = 4 }
  :: d_step { in_stream -> in_stream = false; snapmap[LAST] = true }
#ifdef PIN_WITHOUT_COMPARE
  :: d_step { creating == 4 && !in_stream ->
#else
  :: d_step { creating == 4 && !in_stream && intent == kReading ->
#endif
#ifdef BORROWED_NOT_PINNED
       pin[LAST] = map_at_r;
#else
       pin[LAST] = has[LAST];
#endif
       next_step(5) }
#ifdef FINISH_WITHOUT_COMPARE
  :: d_step { creating == 5 ->
#else
  :: d_step { creating == 5 && intent == kReading ->
#endif
       end_intent(); record[LAST] = kReady; token = token || LAST == 0; next_step(0); check() }
  :: d_step { creating != 0 && !in_stream && (intent == kNone || gave_up) -> next_step(0) }
  /* A lost reply; an abort for lack of space or time; the abort of an intent without a coordinator. */
  :: d_step { may_fail && creating != 0 && !gave_up -> faults++; gave_up = true }
  :: d_step { may_fail && intent != kNone -> faults++; abort() }
  :: d_step { intent != kNone && (creating == 0 || gave_up) -> abort() }
  od
}

proctype Release(bit it) {
#ifdef RELEASE_BESIDE_COORDINATOR
#define coordinated false
#else
#define coordinated (it == LAST && (in_stream || (creating != 0 && !gave_up)))
#endif
#define at(step) (job[it] == kRelease && !ownerless[it] && !coordinated && releasing[it] == step)
end:
  do
  :: d_step { record[it] == kReady -> record[it] = kRemoved; put_job(it, kRelease) }
#ifndef WITHOUT_TAKEOVER
  :: d_step { ownerless[it] -> put_job(it, job[it]) }
#endif
#ifdef RELEASE_WITHOUT_ACKS
  :: d_step { at(0) ->
#else
  :: d_step { at(0) && acked(JOB(it)) ->
#endif
#ifdef RELEASE_IGNORES_CLONES
       releasing[it] = 2 }
#else
       releasing[it] = (it == 0 && clone_key -> 1 : 2) }
#endif
#ifndef DEFER_WITHOUT_COMPARE
  :: d_step { at(1) && !clone_key -> releasing[it] = 0 }
  :: d_step { at(1) && clone_key -> job[it] = kNone; releasing[it] = 0; announce() }
#else
  :: d_step { at(1) -> job[it] = kNone; releasing[it] = 0; announce() }
#endif
  :: d_step { at(2) ->
#ifndef TOKEN_NOT_DURABLE
       token = token && it != 0;
#endif
       snapmap[it] = false; releasing[it] = 3; check() }
#ifdef UNPIN_DURING_INTENT
  :: d_step { at(3) ->
#else
  :: d_step { at(3) && intent == kNone ->
#endif
       pin[it] = false; put_job(it, kSettle); check() }
#ifdef SETTLE_WITHOUT_ACKS
  :: d_step { job[it] == kSettle && !ownerless[it] ->
#else
  :: d_step { job[it] == kSettle && !ownerless[it] && acked(JOB(it)) ->
#endif
       job[it] = kNone; record[it] = kNone; announce() }
  od
}

#ifdef CLONE
proctype Users() {
end:
  do
  :: d_step { cloning == 0 && record[0] == kReady -> cloning = 1 }
#ifdef CLONE_WITHOUT_COMPARE
  :: d_step { cloning == 1 -> clone_key = true; cloning = 2 }
#else
  :: d_step { cloning == 1 -> clone_key = record[0] == kReady; cloning = (clone_key -> 2 : 6) }
#endif
  :: d_step { cloning == 2 -> cloning = 3; check() }
  /* The last inode has gone, or the load has failed. The node reads the snapshot's record. */
  :: d_step { cloning == 2 || cloning == 3 -> cloning = (record[0] == kRemoved -> 5 : 4) }
#ifdef UNCLONE_WITHOUT_COMPARE
  :: d_step { cloning == 4 -> clone_key = false; cloning = 6 }
#else
  :: d_step { cloning == 4 -> clone_key = record[0] == kRemoved; cloning = (clone_key -> 5 : 6) }
#endif
  :: d_step { cloning == 5 ->
       clone_key = false; cloning = 6;
       if
       :: job[0] == kRelease
       :: else -> put_job(0, kRelease)
       fi }

  :: d_step { !ending && view == 0 && !reading && record[0] == kReady && !fenced[1] -> view = 1 }
  :: d_step { view == 1 -> view = 2 }
#ifdef CHECK_BEFORE_READ
  :: d_step { !ending && view == 2 && !fenced[1] && !reading -> reading = true }
  :: d_step { reading -> reading = false; assert(!changed[0] && snapmap[0]) }
#elif defined(READ_WITHOUT_LEASE)
  :: d_step { !ending && view == 2 -> assert(!changed[0] && snapmap[0]) }
#else
  :: d_step { !ending && view == 2 && !fenced[1] -> assert(!changed[0] && snapmap[0]) }
#endif
  od
}
#endif

init {
  atomic {
    joined[0] = true;
#ifdef AGAIN
    joined[1] = true; run Release(1);
#endif
#ifdef CLONE
    joined[1] = true; created = 1; record[0] = kReady; has[0] = true; pin[0] = true;
    snapmap[0] = true; token = true; pinned = true; run Users();
#ifndef VOLUMES
    file = false; block = kFree;
#endif
#endif
    run Arena(); run Node(0); run Node(1); run Coordinator(); run Release(0)
  };
  ending = true;
  timeout;
  assert(intent == kNone && !clone_key && !file && !token);
  assert(record[0] == kNone && job[0] == kNone && !pin[0] && !snapmap[0]);
  assert(record[1] == kNone && job[1] == kNone && !pin[1] && !snapmap[1]);
  assert(owner == NOBODY || (block == kFree && hold == kNone && !pinned && !kept))
}
