/* A link between a volume and its copy (docs/architecture/replication.md).
 *
 * Shows: the source always has the snapshot that the copy shows, so the next transfer and a reversal have a base. The
 * copy never returns to an older snapshot, and a promoted copy has the newest one that it ever received. A run that
 * ends leaves one snapshot at the source, whatever the killed runs before it have left.
 * Abstraction: a snapshot is its number, and a set of them is a bit mask. The runs follow each other, and either side
 * may die at any step. The request of a dead receiver may reach its daemon at any later time, and is then carried out
 * in two steps: the checks at R, and the switch.
 *
 * passes: 1
 * fails:  DROP_PARTIAL    the sender removes the snapshot of the interrupted transfer
 * fails:  DROP_EARLY      the sender removes the base before the copy confirms
 * fails:  IGNORE_NEWEST   a request does not compare the copy's newest snapshot
 * fails:  IGNORE_LOCK     a request ignores a promotion that has begun
 * fails:  IGNORE_INTENT   a promotion does not wait for a switch that has begun
 * fails:  DROP_ONLY_BASE  the sender removes only its base after a transfer
 */
#define RUNS 3
#define bit(n) (1 << (n))

byte source = bit(1), taken = 1;  /* the source's snapshots, and the number of the last one */
byte shown = 1, staged, intent;   /* of the copy: snapshots, or 0 */
byte writable;                    /* the snapshot from which it was promoted */
bool locked;

#ifdef IGNORE_NEWEST
#define is_newest true
#else
#define is_newest (shown == newest)
#endif
#ifdef IGNORE_LOCK
#define unlocked true
#else
#define unlocked (!locked)
#endif

/* The daemon's part of a transfer. It needs the staged stream at R. */
proctype Request(byte id, newest) {
  if
  :: d_step { intent == 0 && staged == id && is_newest && unlocked -> intent = id };
     if
     :: d_step { assert(id > shown); assert(writable == 0); shown = id; intent = 0 }
     :: intent = 0
     fi
  :: skip
  fi
}

inline transfer(id) {
  if :: skip :: goto killed fi;
  staged = id;
  run Request(id, base);
#ifdef DROP_EARLY
  source = source & ~bit(base);
#endif
  if
  :: shown == id
  :: goto killed
  fi;
  if :: staged = 0 :: goto killed fi;
#ifdef DROP_ONLY_BASE
  source = source & ~bit(base);
#else
  if :: source = bit(id) :: goto killed fi;
#endif
  base = id
}

proctype Sender() {
  byte runs, base, partial;
  do
  :: runs == RUNS || writable != 0 -> break
  :: else ->
     runs++;
     d_step { base = shown; partial = (staged > shown -> staged : 0); assert(source & bit(base)) };
#ifdef DROP_PARTIAL
     source = bit(base);
#elif !defined(DROP_ONLY_BASE)
     source = source & (bit(base) | bit(partial));
#endif
     if
     :: partial != 0 && (source & bit(partial)) -> transfer(partial)
     :: else
     fi;
     d_step { taken++; source = source | bit(taken) };
     transfer(taken);
     assert(source == bit(taken));
killed:
     skip
  od
}

proctype Promotion() {
  byte origin;
  locked = true;
#ifndef IGNORE_INTENT
  intent == 0;
#endif
  origin = shown;
  d_step { assert(origin == shown); writable = origin }
}

proctype Observer() {
end: d_step { !(source & bit(shown)) -> assert(false) }
}

init { atomic { run Sender(); run Promotion(); run Observer() } }
