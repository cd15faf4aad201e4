/* Generation stamps (docs/architecture/containment.md, src/block/stamps/stamper.cc).
 *
 * Shows: the device always has a stamp that etcd lists, and a reader never reports a mismatch, with
 * concurrent writers, crashes, lost replies, late writes and power cuts. With COPY, one node uses a fresh
 * copy of the device, and the two nodes are never both mounted.
 * Abstraction: two nodes, sets of generations as bits, no timeout for a joining node. A read and the
 * compare-and-swap that depends on it are one step.
 *
 * passes: AS_DESIGNED            one device
 * passes: COPY                   two copies
 * fails:  RETIRE_IN_FLIGHT       a stamp is retired although its write may still arrive
 * fails:  RETIRE_AT_CONFIRM      the stamps to retire are chosen after the write
 * fails:  NOT_DURABLE            the write may stay in the device's cache
 * fails:  ONE_READING            a reader trusts its first comparison
 * fails:  COPY NO_REQUEST        a joining node stamps without waiting for a mounted one
 */
#define LAST 3
#define has(set, g) (((set) >> (g)) & 1)
#ifdef COPY
#define disk me
#else
#define disk 0
#endif
#if defined(COPY) && !defined(NO_REQUEST)
#define admitted (mounts == 0 || has(mounts, me) || (awaited > 0 && confirmed >= awaited))
#else
#define admitted true
#endif

byte valid = 1, pending, newest, confirmed, mounts, revision;  /* the record in etcd */
byte shown[2], stable[2];                                      /* by device */
byte in_flight;                                                /* writes of crashed nodes */

inline write(device, g) {
  shown[device] = g;
#ifndef NOT_DURABLE
  stable[device] = g
#endif
}

active [2] proctype Node() {
  byte me = _pid, own, retire, awaited;
  do
  :: atomic { !admitted && awaited == 0 -> awaited = newest + 1 }
  :: atomic {
       newest < LAST && has(valid, shown[disk]) && admitted ->
#ifdef RETIRE_IN_FLIGHT
       retire = valid;
#else
       retire = valid & ~pending;
#endif
       newest++; own = newest; revision++;
       valid = valid | 1 << own; pending = pending | 1 << own; mounts = mounts | 1 << me };
     if
     :: in_flight = in_flight | 1 << own  /* a crash or a lost reply; the write may never arrive */
     :: atomic { write(disk, own) };
        if
        :: skip  /* a crash or a lost request */
        :: atomic {
#ifdef RETIRE_AT_CONFIRM
             retire = valid & ~pending;
#endif
             valid = valid & ~retire; pending = pending & ~(1 << own); revision++;
             confirmed = (own > confirmed -> own : confirmed) }
        fi
     fi;
     atomic { own = 0; retire = 0 }
  :: timeout -> break
  od
}

#ifdef COPY
active proctype Monitor() { assert(mounts != 3) }
#else
#define arrives(g) atomic { has(in_flight, g) -> in_flight = in_flight & ~(1 << g); write(0, g) }
active proctype Device() {
end:
  do
  :: arrives(1)
  :: arrives(2)
  :: arrives(3)
  :: atomic { shown[0] != stable[0] -> shown[0] = stable[0] }  /* a power cut */
  od
}

active proctype Reader() {
  byte listed, at;
  bool matches;
  atomic { listed = valid; at = revision };
  atomic { matches = has(listed, shown[0]); listed = 0 };
#ifdef ONE_READING
  assert(matches)
#else
  assert(matches || at != revision)
#endif
}
#endif
