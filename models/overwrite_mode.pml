/* The change of a volume's overwrite mode (docs/architecture/volumes.md).
 *
 * Shows: no write in place happens without a mark, or to data that was accepted for new blocks as a forwarded write.
 * Data that was accepted without a reservation never needs one. When a change to `redirect` has returned, the node has
 * no mark and writes nothing in place.
 * Abstraction: one node with one block, whose process may restart, and two changes of the record in turn.
 *
 * passes: 1
 * fails:  NO_DRAIN          the node does not write back the data of the old mode
 * fails:  NO_WAIT           the marks are removed during a write in place
 * fails:  KEEP_MARKS        the marks stay
 * fails:  FORWARD_ALWAYS    forwarded overwrites are accepted during the change
 * fails:  ADOPT_RECORD      a restarted process takes the mode of the record, not that of its allowance
 * fails:  RETURN_EARLY      the request does not wait for the allowance
 */
mtype = { kRedirect, kInPlace, kSteady, kDraining, kStopped, kDrained, kClean, kReserved, kUnreserved, kForwarded };

mtype record = kRedirect, allowance = kRedirect;  /* etcd */
bool marked;
mtype mode = kRedirect, phase = kSteady, dirty = kClean;  /* the node */
bool old_data, writing, restarted;
bool settled = true;  /* no request is running */

#define in_place(unreserved) (mode == kInPlace && (phase == kSteady || (phase == kDraining && unreserved)))
#ifdef FORWARD_ALWAYS
#define forwards (mode == kRedirect)
#else
#define forwards (mode == kRedirect && phase == kSteady)
#endif
#ifdef NO_DRAIN
#define drained true
#else
#define drained (!old_data)
#endif
#ifdef NO_WAIT
#define idle true
#else
#define idle (!writing)
#endif

proctype Node() {
end:
  do
  :: d_step { dirty == kClean -> dirty = (in_place(false) -> kUnreserved : kReserved) }
  :: d_step { dirty == kClean && forwards -> dirty = kForwarded }
  :: d_step { dirty != kClean && !writing ->
       if
       :: in_place(dirty == kUnreserved) -> assert(dirty != kForwarded); marked = true; writing = true
       :: else -> assert(dirty != kUnreserved)
       fi;
       dirty = kClean; old_data = false }
  :: d_step { writing -> assert(marked); writing = false }

  :: d_step { phase == kSteady && mode != record -> phase = kDraining; old_data = (dirty != kClean) }
  :: d_step { phase == kDraining && drained -> phase = kStopped }
  :: d_step { phase == kStopped && idle ->
#ifndef KEEP_MARKS
       marked = false;
#endif
       phase = kDrained }
  :: d_step { phase == kDrained -> allowance = record; mode = record; phase = kSteady }

  :: d_step { !restarted && !writing -> restarted = true; phase = kSteady;
#ifdef ADOPT_RECORD
       allowance = record;
#endif
       mode = allowance }
  od
}

inline set(wanted) {
  d_step { record = wanted; settled = false };
#ifdef RETURN_EARLY
  settled = true
#else
  d_step { allowance == record -> settled = true }
#endif
}

proctype Administrator() {
end: set(kInPlace);
end_back: set(kRedirect)
}

proctype Observer() {
end: d_step { settled && record == kRedirect && (marked || writing) -> assert(false) }
}

init { atomic { run Node(); run Administrator(); run Observer() } }
