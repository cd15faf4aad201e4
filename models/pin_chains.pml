/* Snapshots that share their pins in a chain (docs/architecture/retention.md).
 *
 * Shows: whatever is created, aborted and released at the same time, the records of a chain give each remaining
 * snapshot exactly its blocks, and no record outlives its snapshot.
 * Abstraction: one part with one block, which each snapshot may or may not have. Snapshots 0 to 2 exist, and 3 is being
 * created. Any of them is released, each by a node of its own. A higher number is newer.
 *
 * passes: 1
 * fails:  NO_VERSIONS     a release compares no version
 * fails:  NO_HEIR_BUMP    a release leaves the version of its heir
 * fails:  NO_JOIN_BUMP    a creation leaves the version of the previous snapshot
 * fails:  READ_IN_INTENT  a release reads the versions while a snapshot is being created
 * fails:  TWO_WRITES      a creation writes its record and the previous one separately
 */
#define N 4
#define NONE 9

/* etcd. */
bit record[N];
bool member[N], intent;
byte version[N];

bit has[N];
bool live[N];

inline find_heir(newer, found) {
  found = newer;
  do
  :: found == 0 -> found = NONE; break
  :: else -> found--; if :: member[found] -> break :: else fi
  od
}

proctype Creator() {
  byte previous;
  bit toggled;
  atomic { intent = true; if :: has[3] = 0 :: has[3] = 1 fi };
  d_step {
    find_heir(3, previous);
    member[3] = true;
    if
    :: previous != NONE ->
       toggled = record[previous] ^ has[3];
#ifndef NO_JOIN_BUMP
       version[previous]++
#endif
    :: else
    fi };
  if
  :: intent = false  /* an abort */
  ::
#ifdef TWO_WRITES
     record[3] = has[3];
     if :: previous != NONE -> record[previous] = toggled :: else fi;
#else
     d_step { record[3] = has[3]; if :: previous != NONE -> record[previous] = toggled :: else fi };
#endif
     if
     :: d_step { intent = false; live[3] = true }
     :: intent = false
     fi
  fi
}

#ifdef NO_VERSIONS
#define unchanged true
#else
#define unchanged (version[id] == own && (heir == NONE || (member[heir] && version[heir] == theirs)))
#endif

proctype Release(byte id) {
  byte heir, own, theirs;
  bit sum;
end:
  d_step { member[id] && (live[id] || !intent) -> live[id] = false };
  do
  :: d_step {
#ifndef READ_IN_INTENT
       !intent ->
#endif
       find_heir(id, heir); own = version[id]; theirs = (heir == NONE -> 0 : version[heir]) };
     d_step { sum = (heir == NONE -> 0 : record[id] ^ record[heir]) };
     atomic {
       !intent ->
       if
       :: unchanged ->
          record[id] = 0; member[id] = false;
          if
          :: heir != NONE ->
             record[heir] = sum;
#ifndef NO_HEIR_BUMP
             version[heir]++
#endif
          :: else
          fi;
          heir = 0; own = 0; theirs = 0; sum = 0;
          break
       :: else
       fi }
  od
}

#define from3 record[3]
#define from2 (from3 ^ record[2])
#define from1 (from2 ^ record[1])
#define from0 (from1 ^ record[0])
#define wrong(n, pinned) ((live[n] && pinned != has[n]) || (!member[n] && record[n]))

proctype Observer() {
end:
  d_step { wrong(0, from0) || wrong(1, from1) || wrong(2, from2) || wrong(3, from3) -> assert(false) }
}

init {
  byte n;
  atomic {
    for (n : 0 .. 2) { member[n] = true; live[n] = true; if :: has[n] = 0 :: has[n] = 1 fi };
    record[2] = has[2]; record[1] = has[1] ^ has[2]; record[0] = has[0] ^ has[1];
    run Creator(); run Observer();
    for (n : 0 .. 3) { run Release(n) }
  }
}
