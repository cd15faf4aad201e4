/* The removal of a volume while snapshots of it are created (docs/architecture/volumes.md).
 *
 * Shows: a volume is removed only if it has no snapshot, or with FORCE together with all of them, and no snapshot of it
 * appears afterwards.
 * Abstraction: one node removes the volume, and another creates two snapshots in turn. The remover's commit stream
 * holds its step and its acknowledgements. The remover may be fenced at any time, which discards that stream.
 *
 * passes: 1
 * passes: FORCE
 * fails:  IGNORE_INTENT          the check does not wait for a snapshot that is being created
 * fails:  IGNORE_ACK             the check still counts after the node has acknowledged a later intent
 * fails:  READ_IGNORES_JOB       the coordinator does not look for the `reclaim` job at R
 * fails:  FORCE IGNORE_INTENT    the job ends while a snapshot is being created
 * fails:  FORCE ONLY_IN_REQUEST  the request removes the snapshots, and the job does not
 */
mtype = { kNone, kFreezing, kReading, kStep, kAck };

/* etcd. */
mtype intent = kNone;
byte begun, names, stored_ack;  /* intents so far; snapshots; the last intent that `ack/` covers */
bool removed, job, fenced;

/* The remover's node. */
chan stream = [3] of { mtype, byte };
byte acked;

#ifdef IGNORE_INTENT
#define settled true
#else
#define settled (intent == kNone)
#endif

proctype Coordinator() {
end:
  do
  :: d_step { intent == kNone && begun < 2 -> begun++; intent = kFreezing }
  :: d_step { intent == kFreezing && (stored_ack == begun || fenced) ->
#ifdef READ_IGNORES_JOB
       intent = kReading }
#else
       intent = (removed -> kNone : kReading) }
#endif
  :: d_step { intent == kReading -> intent = kNone; names++ }
  :: d_step { intent != kNone -> intent = kNone }  /* an abort */
  od
}

proctype Node() {
  mtype kind;
  byte number;
end:
  do
  :: atomic { !fenced && acked < begun -> acked = begun; stream!kAck, acked }
  :: atomic { !fenced && nempty(stream) ->
       stream?kind, number;
       if
       :: kind == kAck -> stored_ack = number
       :: else -> removed = true; job = true
       fi }
  :: fenced = true
  od
}

proctype Remover() {
#ifdef FORCE
  stream!kStep, 0;
end_request:
  d_step { removed && !fenced && settled -> names = 0 }
#else
  byte checked;
end_check:
  do
  :: d_step { settled && names == 0 -> checked = begun };
     atomic {
#ifdef IGNORE_ACK
       stream!kStep, 0; break
#else
       if
       :: acked <= checked -> stream!kStep, 0; break
       :: else
       fi
#endif
     }
  od
#endif
}

/* On any node. */
proctype Job() {
end:
  d_step { job && settled ->
#if defined(FORCE) && !defined(ONLY_IN_REQUEST)
    names = 0;
#endif
    job = false }
}

proctype Observer() {
#ifdef FORCE
end: d_step { removed && !job && names > 0 -> assert(false) }
#else
end: d_step { removed && names > 0 -> assert(false) }
#endif
}

init { atomic { run Coordinator(); run Node(); run Remover(); run Job(); run Observer() } }
